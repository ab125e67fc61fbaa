package engine_test

import (
	"bytes"
	"encoding/binary"
	"testing"

	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// A node of cluster version 10 would reply with the rank alone. It declines a program with a flag that it does not know.
func TestOlderNodesDeclineARankWithItsScore(t *testing.T) {
	const flagsOfVersion10 = 0xf7f
	for command, declined := range map[string]bool{"zrank z m": false, "ZREVRANK z m withscore": true} {
		encoded := (&engine.Program{Commands: [][][]byte{bytes.Fields([]byte(command))}}).Encode()
		flags, _ := binary.Uvarint(encoded)
		if _, known := engine.DecodeProgram(encoded); !known || (flags&^flagsOfVersion10 != 0) != declined {
			t.Errorf("%s has the flags %b; this version knows them: %v", command, flags, known)
		}
	}
}
