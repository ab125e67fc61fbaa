package caspaxos

import (
	"cmp"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// A chained round has no prepare phase: it relies on the promise that a majority has made to the round before it (rules 14 to 17). Its
// version has to be the present time, so it may exceed ballots that other proposers have taken since then. In the order of Paxos, it
// nevertheless comes right after that promise, its base.
//
// Suppose P has decided version 1, Q then decides 2 on replicas B and C, and P sends 3 with base 1. B and C refuse it, but A accepts it. By
// versions, a later round that asks A and B would find 3, and the write of Q would be lost. By bases, it finds 2.

// Accepts reports whether a replica may accept a record, if highest is the greatest ballot that it has promised or stored (rule 15).
func Accepts(rec record.Record, highest record.Version) bool {
	if mutant.On("accept-ignores-base") {
		return rec.Version.Compare(highest) >= 0
	}
	return rec.Base().Compare(highest) >= 0 || rec.Version == highest // it may come twice
}

// compareBallots orders the records of a register as Paxos does (rule 16).
func compareBallots(a, b record.Record) int {
	if mutant.On("order-ignores-base") {
		return record.CompareHeaders(a, b)
	}
	return cmp.Or(a.Base().Compare(b.Base()), record.CompareHeaders(a, b))
}

// Last is what a proposer knows from its last round, which has succeeded. The zero value is nothing.
type Last struct {
	// Record is decided, and has its payload. Forgotten is as in Found.
	Record    record.Record
	Forgotten hlc.Timestamp
	// Ballot is the time of the ballot that a majority has promised or accepted.
	Ballot hlc.Timestamp
}

// Stands reports whether a round has found that nobody has written the register since. If there was no record and still is none, one may
// have been written and collected in between. That needs a promise of garbage collection above the ballot.
func (l *Last) Stands(f *Found) bool {
	return l.Ballot != 0 && record.CompareHeaders(l.Record, f.Record) == 0 && (f.Record.Kind != 0 || f.Forgotten < l.Ballot || mutant.On("absent-head-stands"))
}

// Chain returns what a chained round takes for found (rule 14).
func (l *Last) Chain() Found {
	return Found{Record: l.Record, Full: true, Decided: true, Forgotten: l.Forgotten, Base: l.Ballot}
}
