// Package labels decides which scans, watches and reports get the labels of collections. It reads no records itself.
//
// A client that does not ask for labels may take one for a value: its copy would have the text "(list of 3)" instead of the list. So its
// request fails at the first collection.
package labels

import (
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// Row is a record that is about to be sent. Its type is from partition.TypeOf.
type Row interface {
	GetKey() []byte
	GetType() string
}

// Check returns an error if a row has a label that the client must not get.
func Check[R Row](asked bool, rows ...R) error {
	if asked {
		return nil
	}
	for _, r := range rows {
		if r.GetType() == "" || r.GetType() == partition.PlainType {
			continue
		}
		// With the code of a get, FailedPrecondition, a client would restart its watch for ever.
		return kverror.Errorf(codes.InvalidArgument, kverror.ReasonWrongType,
			"key %.100q has a collection (%s), and the request does not ask for labels: set labels in the request, or upgrade kvctl or the client library",
			r.GetKey(), r.GetType())
	}
	return nil
}
