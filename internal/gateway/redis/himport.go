package redis

import (
	"bytes"
	"maps"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// HIMPORT SET takes the names of its fields from the connection, but programs run at other nodes. So the connection rewrites it to HREPLACE,
// which names them. From there on it is a command like others, and can share a round with the rest of its pipeline.

// maxFieldsetBytes bounds the fieldsets of a connection.
const maxFieldsetBytes = 1 << 20

// fieldsets has the names of fields that HIMPORT PREPARE was given, by the names of their sets.
type fieldsets struct {
	fields map[string][][]byte
	bytes  int
}

// hashImports is what a connection keeps for HIMPORT.
type hashImports struct {
	fieldsets
	// queued is what the fieldsets will be after the commands so far in a transaction. It counts while that is the connection's queue.
	queued      fieldsets
	transaction *queue
}

func fieldsetBytes(name string, fields [][]byte) (size int) {
	for _, field := range fields {
		size += len(field) + wordBytes
	}
	return size + len(name) + wordBytes
}

func (f *fieldsets) discard(name string) bool {
	fields, found := f.fields[name]
	if found {
		f.bytes -= fieldsetBytes(name, fields)
		delete(f.fields, name)
	}
	return found
}

func (f *fieldsets) prepare(name string, fields [][]byte) any {
	size := f.bytes + fieldsetBytes(name, fields)
	if old, found := f.fields[name]; found {
		size -= fieldsetBytes(name, old)
	}
	if size > maxFieldsetBytes {
		return engine.Errorf("ERR the fieldsets of a connection can have at most %d MiB: remove some with HIMPORT DISCARD", maxFieldsetBytes>>20)
	}
	if len(engine.Distinct(fields)) < len(fields) {
		return engine.Error("ERR duplicate field name in fieldset")
	}
	if f.fields == nil {
		f.fields = map[string][][]byte{}
	}
	f.fields[name], f.bytes = topology.Convert(fields, bytes.Clone), size
	return engine.OK
}

// serve returns the reply to HIMPORT. A SET gets here only if it could not be rewritten.
func (f *fieldsets) serve(args [][]byte) any {
	switch strings.ToLower(string(args[1])) {
	case "prepare":
		return f.prepare(string(args[2]), args[3:])
	case "discard":
		return f.discard(string(args[2]))
	case "discardall":
		count := len(f.fields)
		*f = fieldsets{}
		return count
	}
	if f.fields[string(args[3])] == nil {
		return engine.Error("ERR no such fieldset")
	}
	return engine.Error("ERR value count does not match fieldset field count")
}

// rewritten returns the HREPLACE for an HIMPORT SET, or the command itself if it fits no fieldset.
func (f *fieldsets) rewritten(args [][]byte) [][]byte {
	fields, values := f.fields[string(args[3])], args[4:]
	if len(fields) != len(values) {
		return args
	}
	out := append(make([][]byte, 0, 2+2*len(fields)), []byte("hreplace"), args[2])
	for i := range fields {
		out = append(out, fields[i], values[i])
	}
	return out
}

// rewrite replaces each HIMPORT SET among the next commands, up to the first command that may change the fieldsets. transaction is the
// queue of the connection, or nil. The first command has to run next.
func (h *hashImports) rewrite(commands [][][]byte, transaction *queue) {
	sets := &h.fieldsets
	if transaction != nil && transaction == h.transaction {
		sets = &h.queued
	}
	for i, args := range commands {
		def := engine.Find(args)
		imports := def != nil && def.Name == "himport" && def.Fits(args)
		switch {
		case imports && strings.EqualFold(string(args[1]), "set"):
			commands[i] = sets.rewritten(args)
		case imports && i == 0 && transaction != nil:
			if sets != &h.queued {
				h.queued, h.transaction = fieldsets{maps.Clone(h.fields), h.bytes}, transaction
			}
			h.queued.serve(args)
			return
		case len(sets.fields) == 0, def != nil && def.Has(engine.Connection) && def.Name != "multi":
			return
		}
	}
}
