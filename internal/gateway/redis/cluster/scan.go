package cluster

import (
	"context"
	"encoding/binary"

	"github.com/cespare/xxhash/v2"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/varint"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// Scan is the state of a SCAN at the cluster port, for which the client has a cursor.
//
// Its slots only grow. It keeps a slot that the node loses, because the client may already have scanned the new master. If the node gains
// a slot, the scan begins again, because the client may never finish with the old master.
type Scan struct {
	Slots Slots
	// Position is the cursor of the scan over all keys, of which this one returns those in its slots.
	Position uint64
}

// ResumeScan returns the scan for a cursor, at a node that covers some slots. For a cursor that no node knows, the scan begins again.
func ResumeScan(ctx context.Context, cursors *engine.Cursors, cursor uint64, covered *Slots) *Scan {
	var stored []byte
	if cursor != 0 && cursor%2 == 0 {
		stored = cursors.Find(cursor)
		if stored == nil && cursors.Ask != nil {
			stored = cursors.Ask(ctx, cursor)
		}
	}
	s := decodeScan(stored)
	before := s.Slots
	s.Slots.addAll(covered)
	if s.Slots != before {
		s.Position = 0
	}
	return s
}

// Cursor stores the scan, and returns the cursor for the client, who has sent previous. It is 0 if the scan has ended.
func (s *Scan) Cursor(cursors *engine.Cursors, previous uint64) uint64 {
	if s.Position == 0 {
		return 0
	}
	stored := s.encode()
	// Like the cursors of the engine, it fits into a float. It is even and above 0, whereas those are odd.
	cursor := xxhash.Sum64(stored)>>13<<2 | 2
	cursors.Keep(cursor, stored, previous)
	if cursors.Share != nil {
		cursors.Share(cursor, stored, previous)
	}
	return cursor
}

// encode returns uvarints: the position, and then the first and the last slot of each run.
func (s *Scan) encode() []byte {
	b := binary.AppendUvarint(nil, s.Position)
	for first, last := range s.Slots.runs() {
		b = binary.AppendUvarint(b, uint64(first))
		b = binary.AppendUvarint(b, uint64(last))
	}
	return b
}

// decodeScan returns a scan without slots unless the bytes come from encode.
func decodeScan(stored []byte) *Scan {
	in := varint.Reader{Rest: stored}
	s := &Scan{Position: in.Number()}
	for len(in.Rest) > 0 {
		first, last := in.Number(), in.Number()
		if in.Bad || first > last || last >= partition.Slots {
			return &Scan{}
		}
		s.Slots.addRange(int(first), int(last))
	}
	return s
}
