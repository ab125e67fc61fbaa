package tracking

import (
	"fmt"
	"testing"

	"github.com/kvasirdb/kvasir/internal/redis/database"
)

func TestAKeyIsInvalidatedOnce(t *testing.T) {
	var table Table
	box := NewMailbox()
	c := table.Join(box)
	c.Reads(1, 3, []byte("a"))
	c.Reads(1, 0, []byte("b"))
	table.Changed(2, []byte("b"), []byte("b"))
	table.Written(1, []byte("__db@3__:a"), nil)
	table.Changed(1, []byte("__db@3__:a"), []byte("a"))
	if keys, all := box.Take(); fmt.Sprintf("%s", keys) != "[a]" || all {
		t.Errorf("the client is told %q, or of all keys: %t", keys, all)
	}
	if c.Leave(); table.bytes+len(table.readers)+table.Clients() > 0 {
		t.Error("something is left of the client")
	}
}

func TestAKeyIsInvalidatedAsTheClientNamesIt(t *testing.T) {
	var table Table
	box := NewMailbox()
	c := table.Join(box)
	c.Reads(1, 0, []byte("__db@3__:a"))
	c.Reads(2, database.Only, []byte("__db@3__:b"))
	table.Written(1, []byte("__db@0__:__db@3__:a"), nil)
	table.Written(2, []byte("__db@3__:b"), nil)
	if keys, _ := box.Take(); fmt.Sprintf("%s", keys) != "[__db@3__:a __db@3__:b]" {
		t.Errorf("the client is told %q", keys)
	}
}

func TestWhatDoesNotFitIsInvalidated(t *testing.T) {
	var table Table
	box := NewMailbox()
	c, told := table.Join(box), 0
	const keys, keyBytes = 20_000, 4000
	for i := range keys {
		c.Reads(1, 0, fmt.Appendf(nil, "%*d", keyBytes, i))
		taken, _ := box.Take()
		told += len(taken)
	}
	if table.bytes > maxBytes+keyBytes+entryBytes || told+len(c.read) != keys {
		t.Errorf("the table has %d bytes and %d keys, and %d were invalidated", table.bytes, len(c.read), told)
	}
	for e := range c.read {
		table.Changed(1, []byte(e.stored), []byte(e.stored))
	}
	if keys, all := box.Take(); keys != nil || !all {
		t.Errorf("a full mailbox has %d keys, and invalidates all: %t", len(keys), all)
	}
}

func TestAnyChanged(t *testing.T) {
	var table Table
	reader, broadcast, other := NewMailbox(), NewMailbox(), NewMailbox()
	table.Join(reader).Reads(1, 0, []byte("a"))
	table.Join(broadcast).Broadcast(1, []string{"user:"})
	bystander := table.Join(other)
	bystander.Reads(2, 0, []byte("a"))
	bystander.Broadcast(2, []string{""})
	table.AnyChanged(1)
	for box, want := range map[*Mailbox]string{reader: "[a] false", broadcast: "[] true", other: "[] false"} {
		keys, all := box.Take()
		if got := fmt.Sprintf("%s %t", keys, all); got != want {
			t.Errorf("a client is told %s, want %s", got, want)
		}
	}
}
