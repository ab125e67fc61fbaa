package engine

import "runtime/metrics"

// This file has MEMORY and OBJECT, which say how a key is stored.

// traitsOfMemory lets the subcommands without a key run at the node of the client.
func traitsOfMemory(traits Traits, args [][]byte) Traits {
	if subcommand(args) != "usage" {
		return traits | Direct
	}
	return traits
}

func memoryCommand(c *call) any {
	switch subcommand(c.args) {
	case "stats":
		return memoryStats()
	case "purge": // as in a Redis whose allocator returns memory by itself
		return OK
	case "malloc-stats":
		return Verbatim("Stats not supported for the current allocator")
	}
	return memoryUsage(c)
}

// memoryStats has the fields of Redis that the runtime knows. The others are about structures that a node does not have.
func memoryStats() any {
	samples := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}, {Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}}
	metrics.Read(samples)
	allocated := int64(samples[0].Value.Uint64())
	resident := int64(samples[1].Value.Uint64() - samples[2].Value.Uint64())
	return Map{"total.allocated", allocated, "allocator.allocated", allocated, "allocator.resident", resident}
}

// rowBytes is about what a record takes besides its key and value.
const rowBytes = 48

// memoryUsage estimates the bytes of a key on one replica, before compression.
func memoryUsage(c *call) any {
	for w := words(c.args[3:]); len(w) > 0; {
		require(w.has("samples", 1) && integer(w.next()) >= 0, ErrSyntax)
	}
	key, value := c.args[2], c.get(c.args[2]).Value
	size := len(value)
	if c.isCollection(value) {
		size = max(size, c.space.Open(key, value).SizeBytes())
	}
	return orNull(rowBytes+len(key)+size, value != nil)
}

func object(c *call) any {
	switch value, what := c.get(c.args[2]).Value, subcommand(c.args); {
	case value == nil:
		return nil
	case what == "refcount":
		return 1
	case what != "encoding":
		return Error("ERR Kvasir does not track when or how often a key is used")
	case !c.isCollection(value):
		return "raw"
	case c.space.Open(c.args[2], value).Paged():
		return "btree"
	}
	return "inline"
}
