package coordinator

import (
	"bytes"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// Users see only the label of a partition.Compound, and none of its pages. Programs and raw requests see both as they are stored.

// checkRawKey is checkKeyOf for a request that may be raw.
func checkRawKey(ns *topology.Namespace, key []byte, raw bool) error {
	if raw && ns.HasHeads() && partition.IsPage(key) {
		return nil
	}
	return checkKeyOf(ns, key)
}

// checkRawWrite is checkWrite for a request that may be raw. max_value_bytes is for what users store within a compound value.
func checkRawWrite(key []byte, of mutation, raw bool, t *topology.Topology, ns *topology.Namespace) error {
	switch {
	case !raw || !ns.HasHeads():
	case partition.IsPage(key):
		return checkTTL(of.ttlMillis, ns)
	case partition.IsCompound(of.value):
		of.value = nil
	}
	return checkWrite(key, of.value, of.ttlMillis, t, ns)
}

// checkPlain refuses to answer a get with a compound value.
func checkPlain(ns *topology.Namespace, value []byte, raw bool) error {
	if raw || !partition.IsCompound(value) || !ns.HasHeads() {
		return nil
	}
	return errWrongType(value)
}

func errWrongType(value []byte) error {
	if !partition.IsCompound(value) {
		return errCompoundMark()
	}
	return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonWrongType,
		"the key has a collection %s: use a Redis client, or read it with kvctl get", bytes.ToValidUTF8(clipped(partition.Shown(value)), nil))
}

func errCompoundMark() error {
	return kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "the value begins with the 16 bytes that mark collections in this namespace").With("field", "value")
}
