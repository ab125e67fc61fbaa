package coordinator

import (
	"bytes"
	"cmp"
	"context"
	"slices"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// This file writes for a copier. The numbers of rules are those of internal/control/cutover/DESIGN.md.

// errOtherTerm is the error of a copier that has been replaced.
var errOtherTerm = kverror.Errorf(codes.Aborted, kverror.ReasonNamespaceChanged, "another copier has been named, or the namespace takes no more copies")

// errFilledByJoins is the error of a read that would need a round (rule 16).
var errFilledByJoins = kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady,
	"the namespace is being filled to replace another one, and its replicas differ on this key: read that one, or see kvctl operation ls")

// CopiedRecord is a record as another namespace has it. Its expiry is by the clocks of clients.
type CopiedRecord struct {
	Key []byte
	record.Record
}

// Copy stores records with their versions, unless the namespace has later ones, or another term by now (rule 8). Each key may occur once.
// Those of a partition take effect together, unless the rows that they replace are too large for one round (rule 18).
// fresh says that no client has read the namespace yet. Rows are then stored without rounds,
// and may lose against older versions that rounds have written. A target that is filled by joins never has rounds (rule 16).
func (c *Coordinator) Copy(ctx context.Context, namespace uint32, term uint64, records []CopiedRecord, fresh bool) error {
	r, latest := c.ownGoroutine(ctx), hlc.Timestamp(0)
	for i := range records {
		latest = max(latest, records[i].Version.Latest())
	}
	if err := cmp.Or(c.cfg.Refuse(), c.cfg.Clock.CheckAhead(latest)); err != nil {
		return err
	}
	if err := advanceClock(r, latest); err != nil {
		return err
	}
	return retryOnStaleEpoch(r, func() error {
		t := c.cfg.Fence.Topology()
		ns := t.NamespaceByID(namespace)
		switch {
		case !takesCopies(ns, term):
			return errOtherTerm
		case ns.Conditional && !(fresh && ns.HasHeads()) && !t.FilledByJoins(ns):
			return c.copyInRounds(r, ns, records)
		}
		entries := map[uint32][]*replicav1.Entry{}
		for _, rec := range records {
			rec.ExpiresAt = c.cfg.Clock.FromClients(rec.ExpiresAt)
			if ns.Conditional {
				rec.Ledger = &record.Ledger{Written: record.Version{Time: rec.Version.Time, Incarnation: rec.Version.Incarnation}} // see restored
				if ns.HasHeads() || mutant.On("join-skips-expiries") {
					rec.Version = rec.Ledger.Written
				}
			}
			v := t.VnodeOf(ns, rec.Key)
			entries[v] = append(entries[v], &replicav1.Entry{Key: rec.Key, Record: record.Encode(rec.Record)})
		}
		ctx, cancel := context.WithTimeout(ctx, outcomeTimeout)
		defer cancel()
		_, err := c.storeAsRepairs(ctx, writeJob{topology: t, namespace: ns, goals: copyGoals(ns)}, entries)
		return err
	})
}

// copyGoals has records stored on a majority, and where every default read finds them.
func copyGoals(ns *topology.Namespace) quorum.Goals {
	goals := ns.Writes(quorum.Majority)
	goals[0].Need = max(goals[0].Need, ns.N-ns.Need(ns.R)+1)
	return goals
}

func takesCopies(ns *topology.Namespace, term uint64) bool {
	return ns != nil && (ns.CopierTerm == term || mutant.On("copier-without-term"))
}

// copyInRounds has this node run the rounds. A change that was passed to another one could be applied there after later ones.
func (c *Coordinator) copyInRounds(r *run, ns *topology.Namespace, records []CopiedRecord) error {
	var registers [][]byte
	parts := map[string][]caspaxos.Change{}
	for _, rec := range records {
		register := ns.RegisterOf(rec.Key)
		if parts[string(register)] == nil {
			registers = append(registers, register)
		}
		part := caspaxos.Change{Key: rec.Key, Verb: caspaxos.Delete, Version: record.Version{Time: rec.Version.Time, Incarnation: rec.Version.Incarnation}}
		if rec.Kind == record.Value {
			part.Verb, part.Value, part.ExpiresAt = caspaxos.Put, rec.Payload, c.cfg.Clock.FromClients(rec.ExpiresAt)
		}
		parts[string(register)] = append(parts[string(register)], part)
	}
	for _, of := range parts { // in the order in which a round reads the rows
		slices.SortFunc(of, func(a, b caspaxos.Change) int { return bytes.Compare(a.Key, b.Key) })
	}
	for len(registers) > 0 {
		var unfinished [][]byte
		r.extend()
		for i, v := range c.changeAll(r, ns, registers, func(i int) *keyChange { return newCopy(ns, parts[string(registers[i])]) }) {
			if v.Err != nil {
				return v.Err
			}
			if v.Verdict != caspaxos.Applied {
				return kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "a round has not taken the copied records: verdict %d", v.Verdict)
			}
			if left := parts[string(registers[i])][v.Number:]; len(left) > 0 {
				parts[string(registers[i])] = left
				unfinished = append(unfinished, registers[i])
			}
		}
		registers = unfinished
	}
	return nil
}

// newCopy returns the change that copies some records of one register.
func newCopy(ns *topology.Namespace, parts []caspaxos.Change) *keyChange {
	// A scan that continues from the predecessor flushes no heads.
	change := &keyChange{named: true, term: ns.CopierTerm, flush: ns.HasHeads(), Change: caspaxos.Change{Verb: caspaxos.Copy, Parts: parts}}
	for i := range parts {
		change.Version.Time = max(change.Version.Time, parts[i].Version.Time)
	}
	return change
}

// copies reports whether the changes of a round are those of a copier. They replace whole records, so the round reads only headers (rule 18).
func (o *paxosRound) copies() bool {
	return o.changes[0].Verb == caspaxos.Copy && !o.clearsCopy() && !mutant.On("copy-loads-values")
}

// clearsCopy reports whether a change of the round copies range tombstones. It needs those that the partition has.
func (o *paxosRound) clearsCopy() bool {
	return o.prepare.namespace.HasHeads() && slices.ContainsFunc(o.changes, func(c *keyChange) bool { return partition.IsClearingCopy(&c.Change) })
}

// copyPageBytes ends the page of headers that such a round reads. Replicas count a sixteenth of the values that they leave out. So a round
// replaces about 16 MiB, which the replicas have to read in its time.
const copyPageBytes = 1 << 20

// cutCopies leaves the parts for later rounds whose rows this round has not read.
func (o partitionRound) cutCopies() {
	for i := range o.asked {
		parts := o.asked[i].Parts
		unread := slices.IndexFunc(parts, func(part caspaxos.Change) bool {
			return !o.known.rows.Has(part.Key) && !o.rows.declared.Covers(o.rows.first.Last, part.Key)
		})
		if unread >= 0 {
			o.asked[i].Parts = parts[:max(unread, 1)]
		}
	}
}
