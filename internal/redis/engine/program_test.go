package engine

import (
	"bytes"
	"testing"

	"github.com/kvasirdb/kvasir/internal/redis/database"
)

// During an upgrade, older nodes must run the programs that they understand, and decline the others.
func TestOnlyProgramsWithMarkedWordsNeedANewNode(t *testing.T) {
	for _, c := range []struct {
		command       string
		sent, decoded database.Number
		flagged       bool
	}{
		{"get k", 0, 0, false},
		{"get __db@3__:k", 0, 0, true},
		{"get __db@3__:k", 2, 2, false},
		{"get __db@3__:k", database.Verbatim, database.Verbatim, false},
	} {
		encoded := (&Program{Commands: [][][]byte{bytes.Fields([]byte(c.command))}, Database: c.sent}).Encode()
		p, ok := DecodeProgram(encoded)
		if flagged := encoded[0]&flagEscapes != 0; !ok || p.Database != c.decoded || flagged != c.flagged {
			t.Errorf("%s in database %d is decoded for database %d: %t; flagged: %t", c.command, c.sent, p.Database, ok, flagged)
		}
	}
}
