package backup

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// change is a write that a feed has delivered. Unlike in a layer, a deletion has a version.
type change struct {
	entry
	time hlc.Timestamp
}

func changeOf(c client.Change) change {
	r := recordOf(client.Record{Key: c.Key, Value: c.Value, Version: c.Version, ExpiresAt: c.ExpiresAt})
	return change{
		entry{key: r.Key, deleted: c.Kind == client.Deleted, version: r.Version, expiresAt: r.ExpiresAt, length: len(r.Value), value: r.Value},
		hlc.Timestamp(c.Timestamp),
	}
}

// size returns about how much memory a change takes.
func (c *change) size() int { return len(c.key) + len(c.value) + 128 }

// replaces reports whether a change counts rather than what came before it. Versions are equal if only the expiry has changed.
func (c *change) replaces(earlier *entry) bool { return c.version.Compare(earlier.version) >= 0 }

// appendChanges writes the length of the keys; the keys as in a layer, with the versions of deletions; and then for each change
// its time, whether it is a deletion, and its value.
func appendChanges(b []byte, changes []change) []byte {
	var keys []byte
	size := binary.MaxVarintLen64
	for i := range changes {
		e := changes[i].entry
		e.deleted = false
		keys, size = appendEntry(keys, &e), size+8+1+len(e.value)
	}
	b = slices.Grow(b, size+len(keys))
	b = append(binary.AppendUvarint(b, uint64(len(keys))), keys...)
	for i := range changes {
		c, flags := &changes[i], byte(0)
		if c.deleted {
			flags = flagDeleted
		}
		b = append(append(binary.BigEndian.AppendUint64(b, uint64(c.time)), flags), c.value...)
	}
	return b
}

var errChanges = fmt.Errorf("a list of changes %w", ErrDamaged)

func decodeChanges(b []byte) ([]change, error) {
	n, size := binary.Uvarint(b)
	if size <= 0 || n > uint64(len(b)-size) {
		return nil, errChanges
	}
	entries, err := decodeEntries(b[size:][:n])
	if err != nil {
		return nil, errChanges
	}
	b = b[size:][n:]
	out := make([]change, len(entries))
	for i, e := range entries {
		const head = 8 + 1
		if e.length > len(b)-head {
			return nil, errChanges
		}
		e.deleted, e.value = b[8]&flagDeleted != 0, b[head:][:e.length:e.length]
		out[i], b = change{e, hlc.Timestamp(binary.BigEndian.Uint64(b))}, b[head+e.length:]
	}
	return out, nil
}
