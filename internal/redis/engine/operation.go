package engine

import (
	"slices"
	"strconv"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

// Operation is a use of one string that the cluster can also serve as a single request.
type Operation struct {
	Verb       Verb
	When       When
	Key, Value []byte
	Expiry     Expiry
	// Number is what Add adds. Afterwards it is the sum, or the length after Append.
	Number int64
	// Done is set afterwards if the condition was met. Read then sets Value.
	Done bool
}

// Verb says what an operation does.
type Verb uint8

// The verbs.
const (
	Read Verb = iota
	// Probe is Read without the value.
	Probe
	Store
	Delete
	Expire
	Add
	Append
)

// When is the condition of an operation. Read, Probe and Expire always need a value.
type When uint8

// The conditions.
const (
	Always When = iota
	IfAbsent
	IfPresent
)

// Operator is Rows that serve operations by themselves. Those for several keys need not take effect together.
type Operator interface {
	// Operate gets operations with one verb. No two write the same key.
	Operate([]Operation) error
}

// operate serves operations with one verb. It may change their keys.
func (c *call) operate(ops ...Operation) []Operation {
	for i := range ops {
		if ops[i].Verb == Store && c.isCollection(ops[i].Value) {
			collection.Fail(errMark)
		}
	}
	if rows, ok := c.rows.(Operator); ok {
		for i := range ops {
			ops[i].Key = c.stored(ops[i].Key)
		}
		check(rows.Operate(ops))
		for _, op := range ops {
			c.lookedUp(op.Done)
		}
		return ops
	}
	for i := range ops {
		op := &ops[i]
		if op.Done = op.When == Always || c.exists(op.Key) == (op.When == IfPresent); op.Done {
			c.apply(op)
		}
	}
	return ops
}

const errMark = Refusal("the value begins with the 16 bytes that mark collections in this namespace")

func (c *call) apply(op *Operation) {
	switch op.Verb {
	case Probe:
		op.Done = c.exists(op.Key)
	case Read:
		op.Value = c.get(op.Key).Value
		op.Done = op.Value != nil
		c.budget.Hold(len(op.Value))
	case Store:
		c.put(op.Key, present(op.Value), op.Expiry)
	case Delete:
		c.put(op.Key, nil, Never)
	case Expire:
		value, event := c.get(op.Key).Value, "expire"
		if op.Expiry == Never {
			event = "persist"
		}
		if c.isCollection(value) {
			value = collection.WithEvent(value, event)
		}
		if op.Done = value != nil; op.Done {
			c.put(op.Key, value, op.Expiry)
		}
	case Add:
		n := int64(0)
		if old := c.text(op.Key).Value; old != nil {
			n = int64(integer(old))
		}
		require(n+op.Number > n == (op.Number > 0), ErrOverflow)
		op.Number += n
		c.put(op.Key, strconv.AppendInt(nil, op.Number, 10), Keep)
	case Append:
		value := present(slices.Concat(c.text(op.Key).Value, op.Value))
		if op.Number = int64(len(value)); len(value) > c.MaxValueBytes {
			collection.Fail(refusal("append refused: the value would be longer than the limit of %d bytes (kvctl config show max_value_bytes)", c.MaxValueBytes))
		} else if c.isCollection(value) {
			collection.Fail(errMark)
		}
		c.put(op.Key, value, Keep)
	}
}

// present returns a value that is not nil, which would stand for none.
func present(value []byte) []byte {
	if value == nil {
		return []byte{}
	}
	return value
}

// forEach returns an operation for each key.
func forEach(keys [][]byte, verb Verb, when When) []Operation {
	return topology.Convert(keys, func(key []byte) Operation { return Operation{Verb: verb, When: when, Key: key} })
}

func done(op Operation) bool { return op.Done }
