package client

import (
	"bytes"
	"fmt"
	"math/big"
	"strconv"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// Increment adds to a number when the transaction is committed, as Client.Increment does. It does not read the key, so transactions that
// increment the same key do not make each other begin again. It uses the options IfAtLeast, IfAtMost and IfBetween, and TTL for a key that
// has no value.
//
//	tx.Increment(payer, -30, client.IfAtLeast(30))
//	tx.Increment(merchant, 30)
//
// If a condition is not met, nothing is written. Client.Transaction then returns ErrConflict, and Error.Key says of which key.
func (tx *Transaction) Increment(key []byte, by int64, opts ...CallOption) {
	cc := tx.config("an increment of a transaction", ofRounds, opts)
	if tx.err == nil {
		tx.err = tx.increment(key, by, cc)
	}
}

// increment joins an increment with the earlier write of its key, since a commit writes each key once.
func (tx *Transaction) increment(key []byte, by int64, cc *callConfig) error {
	wanted := cc.Condition.GetBounds()
	switch {
	case cc.Condition != nil && wanted == nil:
		return invalid("condition", "an increment of a transaction can only have the conditions IfAtLeast, IfAtMost and IfBetween: read the key, and decide by its value")
	case !cc.ExpiresAt.IsZero():
		return invalid("expires_at", "an increment of a transaction cannot have the option ExpiresAt: use TTL")
	}
	bounds := caspaxos.Unbounded
	if wanted != nil {
		bounds = caspaxos.Bounds{Least: wanted.GetAtLeast(), Most: wanted.GetAtMost()}
	}
	op, written := tx.writes[string(key)]
	if written && !op.Increment {
		return tx.incrementKnown(key, op, by, bounds, cc)
	}
	if !written {
		op = Operation{Increment: true, TTL: cc.TTL}
	}
	if wanted != nil {
		if err := tx.require(key, bounds, op.By); err != nil {
			return err
		}
	}
	var err error
	op.By, err = add(key, strconv.AppendInt(nil, op.By, 10), by)
	tx.write(key, op)
	return err
}

// incrementKnown adds to the value that the transaction has put or deleted.
func (tx *Transaction) incrementKnown(key []byte, earlier Operation, by int64, bounds caspaxos.Bounds, cc *callConfig) error {
	if err := checkBounds(key, Value{Value: earlier.Value}, bounds); err != nil {
		return err
	}
	sum, err := add(key, earlier.Value, by)
	if earlier.Delete {
		earlier = Operation{TTL: cc.TTL}
	}
	earlier.Value = strconv.AppendInt(nil, sum, 10)
	tx.write(key, earlier)
	return err
}

// require notes that the stored number of a key, plus what the transaction has added so far, must be within bounds.
func (tx *Transaction) require(key []byte, bounds caspaxos.Bounds, added int64) error {
	stored, isBounded := tx.bounds[string(key)]
	if !isBounded {
		stored = caspaxos.Unbounded
	}
	least := new(big.Int).Sub(big.NewInt(bounds.Least), big.NewInt(added))
	most := new(big.Int).Sub(big.NewInt(bounds.Most), big.NewInt(added))
	if least.Cmp(big.NewInt(stored.Most)) > 0 || most.Cmp(big.NewInt(stored.Least)) < 0 {
		return refused(key, kverror.ReasonConditionFailed, "no number meets the conditions of all its increments")
	}
	if least.IsInt64() {
		stored.Least = max(stored.Least, least.Int64())
	}
	if most.IsInt64() {
		stored.Most = min(stored.Most, most.Int64())
	}
	if tx.bounds == nil {
		tx.bounds = map[string]caspaxos.Bounds{}
	}
	tx.bounds[string(key)] = stored
	return nil
}

// checkKnownBounds evaluates the conditions on the keys that were read. The commit only checks that these keys are unchanged.
func (tx *Transaction) checkKnownBounds() error {
	for _, key := range tx.keys {
		v, wasRead := tx.reads[key]
		bounds, isBounded := tx.bounds[key]
		if !wasRead || !isBounded {
			continue
		}
		if err := checkBounds([]byte(key), v, bounds); err != nil {
			return err
		}
	}
	return nil
}

// checkBounds returns the error that a node would give unless a value is a number within bounds.
func checkBounds(key []byte, v Value, bounds caspaxos.Bounds) error {
	n, err := add(key, v.Value, 0)
	if err != nil || bounds.Contains(n) {
		return err
	}
	e := refused(key, kverror.ReasonConditionFailed, fmt.Sprintf("the number %d does not meet the condition", n))
	if v.Value != nil {
		e.Present = &Record{Key: e.Key, Value: v.Value, Version: v.Receipt.Version, ExpiresAt: v.ExpiresAt}
	}
	return e
}

// add adds to the value of a key as a node would. nil counts as 0.
func add(key, value []byte, by int64) (int64, error) {
	if value == nil {
		return by, nil
	}
	switch sum, verdict := caspaxos.Sum(value, by); verdict {
	case caspaxos.NotANumber:
		return 0, refused(key, kverror.ReasonNotANumber, "the value is not a whole number")
	case caspaxos.Overflow:
		return 0, refused(key, kverror.ReasonNumberOverflow, "the result would be outside the range of 64 bits")
	default:
		return sum, nil
	}
}

// refused is the error of a transaction that the client can refuse without asking a node.
func refused(key []byte, reason, why string) *Error {
	e := &Error{Code: "FailedPrecondition", Reason: reason, Key: bytes.Clone(key), Message: fmt.Sprintf("key %.100q: transaction refused: %s", key, why)}
	if reason == kverror.ReasonConditionFailed {
		e.is = []error{ErrConflict}
	}
	return e
}
