// Package witness is rollback detection: it recognises old copies of data directories, such as a restored snapshot of a machine. A
// process notes how far the directory of each node has got, on a disk that the node does not share, and compares
// that with what the node finds in its directory when it starts. The package decides about one directory and one set
// of notes. What a node does with the answers is decided in package stalecopy.
package witness

import (
	"fmt"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Position says how far a data directory has got.
//
// Invariant: none of the numbers of a directory falls, and a process is told only of numbers that are on the node's
// disk. So a directory with a lower number than one that was noted is an old copy, or has lost records.
type Position struct {
	// Boot and BootID identify the last start after which the node voted.
	Boot   uint64 `json:"boot"`
	BootID string `json:"boot_id"`
	// Reserved is the greatest timestamp that is reserved. It rises before a write is acknowledged.
	Reserved hlc.Timestamp `json:"reserved"`
	// Mark is the number of the log's sync marker. It rises with all that is written, but up to 50 ms later.
	Mark uint64 `json:"mark"`
}

// FromProto returns a position as it was sent.
func FromProto(pb *adminv1.Position) Position {
	return Position{pb.GetBoot(), pb.GetBootId(), hlc.Timestamp(pb.GetReserved()), pb.GetMark()}
}

// Proto returns the position as it is sent.
func (p Position) Proto() *adminv1.Position {
	return &adminv1.Position{Boot: p.Boot, BootId: p.BootID, Reserved: uint64(p.Reserved), Mark: p.Mark}
}

// Behind returns why a directory that is found at p must be an older copy of one that was seen at noted, or "".
func (p Position) Behind(noted Position) string {
	at := func(t hlc.Timestamp) string {
		return time.UnixMilli(t.Millis()).UTC().Format("2006-01-02T15:04:05.000Z")
	}
	switch {
	case p.Boot < noted.Boot || p.Boot == noted.Boot && p.BootID != noted.BootID:
		return fmt.Sprintf("it was last in use after its start %d, and the node has served after start %d since", p.Boot, noted.Boot)
	case p.Reserved < noted.Reserved:
		return fmt.Sprintf("it was last written at about %s, and the node has written until %s", at(p.Reserved), at(noted.Reserved))
	case p.Mark < noted.Mark:
		return fmt.Sprintf("its log ends at mark %d, and the node has written up to mark %d", p.Mark, noted.Mark)
	}
	return ""
}
