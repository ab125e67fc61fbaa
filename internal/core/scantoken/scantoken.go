// Package scantoken encodes where a scan continues. Clients treat the token as opaque. The Redis port takes the key from it, for its cursors.
package scantoken

import (
	"encoding/binary"
	"errors"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// A token of format 1 is: format(1), records returned (uvarint), last key.
const format = 1

// Encode returns the token of a scan that has read up to a key, and has returned so many records.
func Encode(last []byte, returned uint64) []byte {
	return append(binary.AppendUvarint([]byte{format}, returned), last...)
}

// Decode is the inverse of Encode.
func Decode(b []byte) (last []byte, returned uint64, err error) {
	if len(b) < 2 || b[0] != format {
		return nil, 0, errors.New("the resume token is not one of this cluster's")
	}
	returned, n := binary.Uvarint(b[1:])
	if n <= 0 || len(b) > topology.MaxKeyBytes+partition.PageKeyBytes+1+binary.MaxVarintLen64 {
		return nil, 0, errors.New("the resume token is damaged")
	}
	return slices.Clone(b[1+n:]), returned, nil
}
