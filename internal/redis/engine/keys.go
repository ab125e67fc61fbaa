package engine

import (
	"bytes"

	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

func exists(c *call) any { return countIf(c.operate(forEach(c.args[1:], Probe, Always)...), done) }

func del(c *call) any {
	return countIf(c.operate(forEach(Distinct(c.args[1:]), Delete, IfPresent)...), done)
}

func typeOf(c *call) any {
	if value := c.get(c.args[1]).Value; value != nil {
		return Status(c.typeOf(value).String())
	}
	return Status("none")
}

func rename(c *call) any {
	from, to, ifAbsent := c.args[1], c.args[2], c.Name == "renamenx"
	require(c.exists(from), errNoKey)
	moves := !bytes.Equal(from, to) && !(ifAbsent && c.exists(to))
	if moves {
		c.transfer(from, to, (*collection.Collection).Move, "rename_to")
		c.put(from, nil, Never)
		if c.Events && c.Rule.Groups() {
			key, note := collection.RenameNote(c.Rule, c.stored(from), c.stored(to))
			check(c.rows.Put(key, note, Expiry{After: 1}, true))
		}
	}
	if ifAbsent {
		return moves
	}
	return OK
}

func copyKey(c *call) any {
	from, to, replaces := c.args[1], c.args[2], false
	for w := words(c.args[3:]); len(w) > 0; replaces = true {
		require(!w.has("db", 1), "ERR COPY stays within a database: leave out DB, or use kvctl export and import")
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
	if row := c.get(from); c.isCollection(row.Value) {
		c.saveUntil(how(c.space.Open(from, row.Value), to), event, row.expiry())
	} else {
		c.put(to, row.Value, row.expiry())
	}
}
