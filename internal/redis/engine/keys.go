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
		c.transfer(from, c.get(from), c, to, (*collection.Collection).Move, "rename_to")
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

// transfer gives a key in the database of a target the row of a key of this call, which may have no value.
func (c *call) transfer(from []byte, row Row, target *call, to []byte, how func(*collection.Collection, *collection.Space, []byte) *collection.Collection, event string) {
	if c.isCollection(row.Value) {
		target.saveUntil(how(c.space.Open(from, row.Value), &target.space, to), event, row.expiry())
	} else {
		target.put(to, row.Value, row.expiry())
	}
}
