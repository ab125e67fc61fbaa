package coordinator

import (
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

func errBadCondition(format string, args ...any) error {
	return kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, format, args...).With("field", "condition")
}

// setCondition sets the condition of a change. nil is none.
// REQUIRES: k.MaxValue is set.
func (k *keyChange) setCondition(when *kvv1.Condition, t *topology.Topology) error {
	switch w := when.GetWhen().(type) {
	case *kvv1.Condition_Absent:
		if k.When = caspaxos.IfAbsent; !w.Absent {
			return errBadCondition("the condition has absent=false: to write only if the key has a value, use present=true")
		}
	case *kvv1.Condition_Present:
		if k.When = caspaxos.IfPresent; !w.Present {
			return errBadCondition("the condition has present=false: to write only if the key has no value, use absent=true")
		}
	case *kvv1.Condition_Version:
		k.When, k.Version = caspaxos.IfVersion, versionOf(w.Version)
	case *kvv1.Condition_Unchanged:
		k.When, k.Version, k.ExpiresAt = caspaxos.IfUnchanged, versionOf(w.Unchanged.GetVersion()), int64(w.Unchanged.GetExpiresAtMs())
	case *kvv1.Condition_Equals:
		if len(w.Equals) > k.MaxValue {
			return badRequest("condition", len(w.Equals), k.MaxValue, "the value in the condition has %d bytes: the limit is %d", len(w.Equals), k.MaxValue)
		}
		k.When, k.Equals = caspaxos.IfEquals, w.Equals
		return needConditions(t, "a condition on a value")
	case *kvv1.Condition_Bounds:
		if err := k.setBounds(w.Bounds); err != nil {
			return err
		}
		return needConditions(t, "a condition on a value")
	case *kvv1.Condition_RangeUnchanged:
		return errBadCondition("a condition on a range can only be a check of a transaction")
	default:
		if when != nil {
			return errBadCondition("the condition is empty: want absent, present, a version, a value or bounds")
		}
	}
	if (k.When == caspaxos.IfVersion || k.When == caspaxos.IfUnchanged) && k.Version.IsZero() {
		return errBadCondition("the condition has an empty version: to write only if the key has no value, use absent")
	}
	return nil
}

func (k *keyChange) setBounds(b *kvv1.Bounds) error {
	if b == nil || (b.AtLeast == nil && b.AtMost == nil) {
		return errBadCondition("the condition has no bound: want at_least, at_most or both")
	}
	k.When, k.Bounds = caspaxos.IfWithin, caspaxos.Unbounded
	if b.AtLeast != nil {
		k.Bounds.Least = b.GetAtLeast()
	}
	if b.AtMost != nil {
		k.Bounds.Most = b.GetAtMost()
	}
	if k.Bounds.Least > k.Bounds.Most {
		return errBadCondition("no number is at least %d and at most %d: exchange the bounds", k.Bounds.Least, k.Bounds.Most)
	}
	return nil
}

// needConditions refuses a feature while the cluster may have a node that would ignore it.
func needConditions(t *topology.Topology, feature string) error {
	if err := t.NeedVersion(topology.VersionConditions, feature); err != nil {
		return kverror.AsError(err)
	}
	return nil
}
