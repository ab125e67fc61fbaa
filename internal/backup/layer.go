package backup

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// entry is a record of a layer without its value, or a deleted key.
type entry struct {
	key       []byte
	deleted   bool
	version   record.Version
	expiresAt int64
	length    int // of the value
	// value is nil until it was read.
	value []byte
}

const (
	flagDeleted = 1 << iota
	flagExpires
	flagChanged // its expiry
)

// appendEntry writes an entry as it stands in the keys of a layer.
func appendEntry(b []byte, e *entry) []byte {
	flags := byte(0)
	if e.deleted {
		flags |= flagDeleted
	}
	if e.expiresAt != 0 {
		flags |= flagExpires
	}
	if e.version.Changed != 0 {
		flags |= flagChanged
	}
	b = binary.AppendUvarint(b, uint64(len(e.key)))
	b = append(append(b, e.key...), flags)
	if e.deleted {
		return b
	}
	b = binary.BigEndian.AppendUint64(b, uint64(e.version.Time))
	b = binary.AppendUvarint(b, e.version.Incarnation)
	if e.expiresAt != 0 {
		b = binary.AppendUvarint(b, uint64(e.expiresAt))
	}
	if e.version.Changed != 0 {
		b = binary.AppendUvarint(b, uint64(e.version.Changed))
	}
	return binary.AppendUvarint(b, uint64(e.length))
}

var errLayer = fmt.Errorf("the description of a layer %w", ErrDamaged)

// decodeEntries reads the keys of a layer.
func decodeEntries(b []byte) (out []entry, err error) {
	number := func() uint64 {
		n, size := binary.Uvarint(b)
		if size <= 0 || n > math.MaxInt64 {
			b, err = nil, errLayer
			return 0
		}
		b = b[size:]
		return n
	}
	take := func(n uint64) []byte {
		if n > uint64(len(b)) {
			b, err = nil, errLayer
			return nil
		}
		taken := b[:n:n]
		b = b[n:]
		return taken
	}
	for len(b) > 0 {
		e := entry{key: take(number())}
		flags := take(1)
		if err != nil {
			return nil, err
		}
		if e.deleted = flags[0]&flagDeleted != 0; !e.deleted {
			if t := take(8); t != nil {
				e.version.Time = hlc.Timestamp(binary.BigEndian.Uint64(t))
			}
			e.version.Incarnation = number()
			if flags[0]&flagExpires != 0 {
				e.expiresAt = int64(number())
			}
			if flags[0]&flagChanged != 0 {
				e.version.Changed = int64(number())
			}
			e.length = int(number())
		}
		if err != nil {
			return nil, err
		}
		out = append(out, e)
	}
	return out, nil
}

// addValues gives entries their values, which follow each other in content.
func addValues(entries []entry, content []byte) error {
	for i := range entries {
		n := entries[i].length
		if n > len(content) {
			return errLayer
		}
		entries[i].value, content = content[:n:n], content[n:]
	}
	return nil
}

// entries returns what the layers of a part contain together, from a key up to, but without, another one, in the order of
// the keys. Values are only read if they are asked for.
func (r *Repository) entries(ctx context.Context, layers []Layer, from, to []byte, values bool) ([]entry, error) {
	latest := map[string]int{}
	var all []entry
	for _, l := range layers {
		b, err := r.get(ctx, l.Keys)
		if err != nil {
			return nil, err
		}
		some, err := decodeEntries(b)
		if err != nil {
			return nil, err
		}
		var content []byte
		if values && l.Values != nil {
			content, err = r.get(ctx, *l.Values)
		}
		if values && err == nil {
			err = addValues(some, content)
		}
		if err != nil {
			return nil, err
		}
		for _, e := range some {
			if bytes.Compare(e.key, from) < 0 || len(to) > 0 && bytes.Compare(e.key, to) >= 0 {
				continue
			}
			if i, ok := latest[string(e.key)]; ok {
				all[i] = e
				continue
			}
			latest[string(e.key)] = len(all)
			all = append(all, e)
		}
	}
	all = slices.DeleteFunc(all, func(e entry) bool { return e.deleted })
	slices.SortFunc(all, func(a, b entry) int { return bytes.Compare(a.key, b.key) })
	return all, nil
}

// sumOf returns the hash of some records, in the order of their keys.
func sumOf(entries []entry) string {
	h := sha256.New()
	var b []byte
	for i := range entries {
		b = appendEntry(b[:0], &entries[i])
		h.Write(b)
	}
	return hex.EncodeToString(h.Sum(nil))
}
