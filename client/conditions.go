package client

import (
	"bytes"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// IfAbsent makes a write take effect only if the key has no value. Otherwise the error is ErrConflict, and Error.Present
// has the present record. Only conditional namespaces support this: kvctl namespace set NAME --redis makes one so.
func IfAbsent() CallOption {
	return func(c *callConfig) { setCondition(c, &kvv1.Condition{When: &kvv1.Condition_Absent{Absent: true}}) }
}

// IfPresent is IfAbsent for keys that have a value.
func IfPresent() CallOption {
	return func(c *callConfig) {
		if c.Condition.GetVersion() != nil || c.Condition.GetUnchanged() != nil {
			c.Err = invalid("condition", "IfPresent would replace the condition on the version before it: leave IfPresent out")
		}
		setCondition(c, &kvv1.Condition{When: &kvv1.Condition_Present{Present: true}})
	}
}

// IfVersion makes a write take effect only if the value still has the version from a Receipt or Record. Errors
// are as with IfAbsent.
func IfVersion(v Version) CallOption {
	return func(c *callConfig) {
		if v.IsZero() {
			c.Err = invalid("version", "the condition has the zero version, which no value has: use IfAbsent")
		}
		setCondition(c, &kvv1.Condition{When: &kvv1.Condition_Version{Version: v.proto()}})
	}
}

// IfUnchanged is IfVersion for writes that depend on when the value expires, too: SetTTL changes that, and leaves the
// version as it is. expiresAt is zero for a value that does not expire.
func IfUnchanged(v Version, expiresAt time.Time) CallOption {
	return func(c *callConfig) {
		if v.IsZero() {
			c.Err = invalid("version", "the condition has the zero version, which no value has: use IfAbsent")
		}
		same := &kvv1.Unchanged{Version: v.proto()}
		if !expiresAt.IsZero() {
			same.ExpiresAtMs = uint64(expiresAt.UnixMilli())
		}
		setCondition(c, &kvv1.Condition{When: &kvv1.Condition_Unchanged{Unchanged: same}})
	}
}

// IfEquals makes a write take effect only if the key has exactly this value. Errors are as with IfAbsent.
func IfEquals(value []byte) CallOption {
	value = bytes.Clone(value)
	return func(c *callConfig) { setCondition(c, &kvv1.Condition{When: &kvv1.Condition_Equals{Equals: value}}) }
}

// IfAtLeast makes a write take effect only if the key has a number of at least n before the write. So this takes 30 from a balance only if
// the balance suffices:
//
//	c.Increment(ctx, balance, -30, client.IfAtLeast(30))
//
// Numbers are those of Increment, and a key without a value counts as 0. Errors are as with IfAbsent. If the value is no number, the
// reason of the error is NOT_A_NUMBER.
func IfAtLeast(n int64) CallOption { return IfBetween(n, caspaxos.Unbounded.Most) }

// IfAtMost is IfAtLeast for a number of at most n. A write may have both.
func IfAtMost(n int64) CallOption { return IfBetween(caspaxos.Unbounded.Least, n) }

// IfBetween is IfAtLeast(least) and IfAtMost(most) as one option, for Operation.If.
func IfBetween(least, most int64) CallOption {
	return func(c *callConfig) {
		bounds := &kvv1.Bounds{AtLeast: new(least), AtMost: new(most)}
		if earlier := c.Condition.GetBounds(); earlier != nil {
			*bounds.AtLeast = max(least, earlier.GetAtLeast())
			*bounds.AtMost = min(most, earlier.GetAtMost())
			c.Condition = nil
		}
		if bounds.GetAtLeast() > bounds.GetAtMost() {
			c.Err = invalid("condition", "no number is at least %d and at most %d: exchange the bounds", bounds.GetAtLeast(), bounds.GetAtMost())
		}
		setCondition(c, &kvv1.Condition{When: &kvv1.Condition_Bounds{Bounds: bounds}})
	}
}

// setCondition gives a call its condition. A condition on the value never replaces another one, and is never replaced.
func setCondition(c *callConfig, next *kvv1.Condition) {
	if c.Condition != nil && (isOnValue(c.Condition) || isOnValue(next)) {
		c.Err = invalid("condition", "a write can have only one condition, except for IfAtLeast with IfAtMost: leave one of them out")
	}
	c.Condition = next
}

func isOnValue(c *kvv1.Condition) bool {
	switch c.GetWhen().(type) {
	case *kvv1.Condition_Equals, *kvv1.Condition_Bounds:
		return true
	}
	return false
}
