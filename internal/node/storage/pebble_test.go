package storage

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestTablesOfRecordsHaveNothingElse(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	put(t, s, write("key", value(1, "value")))
	if err := s.SetMeta("note", []byte("something")); err != nil {
		t.Fatal(err)
	}
	if err := s.db.Flush(); err != nil {
		t.Fatal(err)
	}
	tables, err := s.tables()
	if err != nil || len(tables) == 0 {
		t.Fatalf("%d tables: %v", len(tables), err)
	}
	for _, table := range tables {
		if first, last := table.Smallest.UserKey, table.Largest.UserKey; first[0] == kindRecord && last[0] != kindRecord {
			t.Errorf("a table reaches from %q to %q", first, last)
		}
	}
}
