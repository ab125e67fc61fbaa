package client

import (
	"slices"
	"testing"
)

// The lock of the first key ends a round before the others, and many payers wait for that of a merchant.
func TestAnIncrementWithoutAConditionComesFirst(t *testing.T) {
	tx := &Transaction{c: &Client{}, namespace: "default", reads: map[string]Value{}, writes: map[string]Operation{}}
	tx.Put([]byte("ledger"), nil)
	tx.Increment([]byte("payer"), -1, IfAtLeast(1))
	tx.Increment([]byte("merchant"), 1)
	var keys []string
	for _, op := range tx.operations() {
		keys = append(keys, string(op.Key))
	}
	if !slices.Equal(keys, []string{"merchant", "ledger", "payer"}) {
		t.Errorf("the commit has the keys %q", keys)
	}
}
