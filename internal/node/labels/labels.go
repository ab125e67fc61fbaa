// Package labels decides which scans, watches and reports get the labels of collections. It reads no records itself.
//
// A client that does not ask for labels cannot tell them from values: its backup would have the text "(list of 3)" instead of the list.
// So its request fails at the first collection.
package labels

import (
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// Unasked reports whether clients get labels now without asking for them. Nil means never.
type Unasked func() bool

// Row is a record that is about to be sent. Its type is from partition.TypeOf.
type Row interface {
	GetKey() []byte
	GetType() string
}

// Check returns an error if a row has a label that the client must not get.
func Check[R Row](asked bool, unasked Unasked, rows ...R) error {
	if asked {
		return nil
	}
	for _, r := range rows {
		if r.GetType() == "" || r.GetType() == partition.PlainType {
			continue
		}
		if unasked != nil && unasked() {
			return nil
		}
		// With the code of a get, FailedPrecondition, older clients would begin their watch again for ever.
		return kverror.Errorf(codes.InvalidArgument, kverror.ReasonWrongType,
			"key %.100q has a collection (%s), which this client cannot tell from a value: upgrade kvctl or the client library, or set labels in the request; "+
				"for programs that cannot be changed, start the nodes with --unasked_labels on", r.GetKey(), r.GetType())
	}
	return nil
}
