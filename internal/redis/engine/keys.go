package engine

import (
	"bytes"

	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

func rename(c *call) any {
	from, to, ifAbsent := c.args[1], c.args[2], c.name == "renamenx"
	require(c.exists(from), errNoKey)
	moves := !bytes.Equal(from, to) && !(ifAbsent && c.exists(to))
	if moves {
		c.transfer(from, to, (*collection.Collection).Move, "rename_to")
		c.put(from, nil, Never)
	}
	if ifAbsent {
		return moves
	}
	return ok
}

func copyKey(c *call) any {
	from, to, replaces := c.args[1], c.args[2], false
	for w := words(c.args[3:]); len(w) > 0; replaces = true {
		require(!w.has("db", 1), "ERR COPY stays within a namespace: leave out DB, or use kvctl export and import")
		require(w.has("replace", 0), ErrSyntax)
	}
	require(!bytes.Equal(from, to), "ERR source and destination objects are the same")
	if !c.exists(from) || !replaces && c.exists(to) {
		return false
	}
	c.transfer(from, to, (*collection.Collection).Copy, "copy_to")
	return true
}

// transfer gives a key the value and the expiry of another.
func (c *call) transfer(from, to []byte, how func(*collection.Collection, []byte) *collection.Collection, event string) {
	if value, expiry := c.get(from); c.isCollection(value) {
		c.saveUntil(how(c.space.Open(from, value), to), event, expiry)
	} else {
		c.put(to, value, expiry)
	}
}
