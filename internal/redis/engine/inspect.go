package engine

// This file has the commands that say how a key is stored.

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
