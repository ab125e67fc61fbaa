package storage

import (
	"encoding/binary"
	"fmt"
)

// Storage keys begin with their kind:
//
//	0x01 namespace(4) vnode(4) user key    a record; vnodes are contiguous ranges
//	0x02 target(8) sequence(8)             a hint for an incarnation
//	0x03 name                              what the node keeps about itself
//	0x04 namespace(4) vnode(4)             how far the garbage collection has come
//	0x05 namespace(4) vnode(4)             the mark of a dirty vnode
//	0x06 namespace(4)                      where a log of changes begins, and how far it is closed
//	0x07 namespace(4) ...                  a row of a log: see rows.go
//
// Numbers are big-endian, so that byte order is number order.
const (
	kindRecord byte = 0x01
	kindHint   byte = 0x02
	kindMeta   byte = 0x03
	kindGC     byte = 0x04
	kindDirty  byte = 0x05
	kindLog    byte = 0x06
	kindRow    byte = 0x07
)

const (
	placeKeyLen = 1 + 4 + 4 // of a place's key, with which the keys of its records begin too
	hintKeyLen  = 1 + 8 + 8
)

func appendPlaceKey(dst []byte, kind byte, p Place) []byte {
	dst = append(dst, kind)
	dst = binary.BigEndian.AppendUint32(dst, p.Namespace)
	return binary.BigEndian.AppendUint32(dst, p.Vnode)
}

func placeKey(kind byte, p Place) []byte {
	return appendPlaceKey(make([]byte, 0, placeKeyLen), kind, p)
}

// decodePlace returns the place that a key begins with.
func decodePlace(key []byte) (Place, error) {
	if len(key) < placeKeyLen {
		return Place{}, fmt.Errorf("%w: key %x", ErrCorrupt, key)
	}
	return Place{binary.BigEndian.Uint32(key[1:]), binary.BigEndian.Uint32(key[5:])}, nil
}

func appendRecordKey(dst []byte, namespace, vnode uint32, key []byte) []byte {
	return append(appendPlaceKey(dst, kindRecord, Place{namespace, vnode}), key...)
}

// namespaceRange returns the bounds of a namespace's keys of a kind.
func namespaceRange(kind byte, namespace uint32) (lower, upper []byte) {
	lower = binary.BigEndian.AppendUint32([]byte{kind}, namespace)
	return lower, successor(lower)
}

// recordRange returns the bounds of a place's records with user keys in [start, end);
// an empty end means all that follow.
func recordRange(p Place, start, end []byte) (lower, upper []byte) {
	lower = appendRecordKey(nil, p.Namespace, p.Vnode, start)
	if len(end) == 0 {
		return lower, successor(lower[:placeKeyLen])
	}
	return lower, appendRecordKey(nil, p.Namespace, p.Vnode, end)
}

func hintKey(target, seq uint64) []byte {
	b := append(make([]byte, 0, hintKeyLen), kindHint)
	b = binary.BigEndian.AppendUint64(b, target)
	return binary.BigEndian.AppendUint64(b, seq)
}

func decodeHintKey(b []byte) (target, seq uint64, err error) {
	if len(b) != hintKeyLen || b[0] != kindHint {
		return 0, 0, fmt.Errorf("%w: hint key %x", ErrCorrupt, b)
	}
	return binary.BigEndian.Uint64(b[1:]), binary.BigEndian.Uint64(b[9:]), nil
}

func metaKey(name string) []byte { return append([]byte{kindMeta}, name...) }

// decodeFormat returns what follows the first byte of a stored value, the number of its format. All
// formats are 1 so far.
func decodeFormat(what string, value []byte) ([]byte, error) {
	switch {
	case len(value) == 0 || value[0] == 0:
		return nil, fmt.Errorf("%w: %s of %d bytes", ErrCorrupt, what, len(value))
	case value[0] > 1:
		return nil, fmt.Errorf("%w: %s of format %d", ErrNewerFormat, what, value[0])
	}
	return value[1:], nil
}

// successor returns the first key after all keys that begin with prefix.
// REQUIRES: some byte of prefix is below 0xff; the kind byte always is.
func successor(prefix []byte) []byte {
	out := append([]byte(nil), prefix...)
	for i := len(out) - 1; i >= 0; i-- {
		if out[i]++; out[i] != 0 {
			return out[:i+1]
		}
	}
	panic("storage: no key follows " + string(prefix))
}
