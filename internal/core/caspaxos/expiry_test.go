package caspaxos

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/record"
)

// A put can leave the expiry as it is, and a change can depend on it: the version alone does not tell that it has changed.
func TestExpiryStays(t *testing.T) {
	const at, expiry = 1000, 5000
	fresh := Expiry{After: 100}
	version := record.Version{Time: 1 << 20, Incarnation: 1}
	present := State{found: &Found{}, rec: record.Record{Kind: record.Value, Payload: []byte("old"), ExpiresAt: expiry, Ledger: &record.Ledger{Written: version}}, live: true}
	for _, c := range []struct {
		name    string
		state   State
		change  Change
		verdict Verdict
		expires int64
	}{
		{"a put of a present value", present, Change{Verb: Put, Expiry: fresh}, Applied, at + 100},
		{"a put that keeps the expiry", present, Change{Verb: Put, Expiry: fresh, KeepExpiry: true}, Applied, expiry},
		{"the same without a value", State{found: &Found{}, rec: record.Record{Ledger: &record.Ledger{}}}, Change{Verb: Put, Expiry: fresh, KeepExpiry: true}, Applied, at + 100},
		{"unchanged", present, Change{Verb: Put, When: IfUnchanged, Version: version, ExpiresAt: expiry, Expiry: fresh}, Applied, at + 100},
		{"another expiry", present, Change{Verb: Put, When: IfUnchanged, Version: version, ExpiresAt: expiry + 1, Expiry: fresh}, ConditionFailed, expiry},
		{"another version", present, Change{Verb: Put, When: IfUnchanged, ExpiresAt: expiry, Expiry: fresh}, ConditionFailed, expiry},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := c.state
			if verdict, _ := s.apply(&c.change, record.Version{Time: 2 << 20}, at); verdict != c.verdict {
				t.Errorf("the verdict is %d, want %d", verdict, c.verdict)
			}
			if s.rec.ExpiresAt != c.expires {
				t.Errorf("the value expires at %d, want %d", s.rec.ExpiresAt, c.expires)
			}
		})
	}
}

// An empty value is no number. Only a key without a value counts as 0.
func TestEmptyIsNoNumber(t *testing.T) {
	s := State{found: &Found{}, rec: record.Record{Kind: record.Value, Ledger: &record.Ledger{}}, live: true}
	if verdict, _ := s.apply(&Change{Verb: Add, By: 1}, record.Version{}, 0); verdict != NotANumber {
		t.Errorf("adding to an empty value has the verdict %d", verdict)
	}
}
