// Package labels decides which scans, watches and reports get the labels of collections. It reads no records itself.
//
// A client that predates collections takes a label for a value: its backup would have the text "(list of 3)" instead of the list. But the
// first release with collections sends the same requests, and its programs rely on labels. So by default only the scan of a backup is
// refused, which that release makes raw.
package labels

import (
	"strings"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Policy says whether clients get labels without asking for them.
type Policy string

const (
	ExceptBackups Policy = ""
	Always        Policy = "on"
	Never         Policy = "off"
)

// ForScan returns the policy for a scan. An older backup reads to the end of the namespace, and gives its quorum as a number.
func (p Policy) ForScan(r *kvv1.ScanRequest) Policy {
	counted := r.GetReadQuorum() != "" && strings.Trim(r.GetReadQuorum(), "0123456789") == ""
	if p == ExceptBackups && counted && len(r.GetPrefix())+len(r.GetEnd()) == 0 && r.GetLimit() == 0 && !r.GetReverse() {
		return Never
	}
	return p
}

// Row is a record that is about to be sent. Its type is from partition.TypeOf.
type Row interface {
	GetKey() []byte
	GetType() string
}

// Check returns an error if a row has a label that the client must not get.
func Check[R Row](asked bool, unasked Policy, rows ...R) error {
	if asked || unasked != Never {
		return nil
	}
	for _, r := range rows {
		if r.GetType() == "" || r.GetType() == partition.PlainType {
			continue
		}
		// With the code of a get, FailedPrecondition, older clients would begin their watch again for ever.
		return kverror.Errorf(codes.InvalidArgument, kverror.ReasonWrongType,
			"key %.100q has a collection (%s), which this client cannot tell from a value: upgrade kvctl or the client library, or set labels in the request; "+
				"for programs that cannot be changed, start the nodes with --unasked_labels on", r.GetKey(), r.GetType())
	}
	return nil
}
