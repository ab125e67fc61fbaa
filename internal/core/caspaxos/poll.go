// Package caspaxos implements the rules of CASPaxos (Denis Rystsov, "CASPaxos: Replicated State Machines without logs", 2018), which
// makes each key of a conditional namespace a linearizable register with compare-and-swap. It says what the replies of replicas mean and
// which record a Paxos round proposes. It sends no message and reads no clock. DESIGN.md explains the protocol.
package caspaxos

import (
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Reply is what a node says of a key.
type Reply struct {
	// Record has kind 0 if the node has none. Its payload is missing unless Full is set.
	Record record.Record
	Full   bool
	// Certificate and Promise are those of the vnode, and Clock is the node's hybrid clock.
	Certificate, Promise, Clock hlc.Timestamp
}

// Poll has the replies of the nodes of one key, by slots.
type Poll struct {
	slots []quorum.Slot
	need  int
	nodes []uint64
	// replies[i] is that of nodes[i].
	replies []Reply
}

// NewPoll returns a poll in which need of the slots have to reply. The slots are those that reads use.
func NewPoll(slots []quorum.Slot, need int) *Poll {
	return &Poll{slots: slots, need: need, nodes: make([]uint64, 0, len(slots)+1), replies: make([]Reply, 0, len(slots)+1)}
}

// Add notes the reply of a node.
func (p *Poll) Add(node uint64, r Reply) {
	p.nodes, p.replies = append(p.nodes, node), append(p.replies, r)
}

func (p *Poll) of(node uint64) *Reply {
	for i, n := range p.nodes {
		if n == node {
			return &p.replies[i]
		}
	}
	return nil
}

// slotReplies returns the replies of a slot. The slot counts only if all its write targets have replied, and one of them has everything
// that the slot has accepted: a node that is still being filled cannot vote for the slot.
func (p *Poll) slotReplies(s quorum.Slot) (_ [2]*Reply, ok bool) {
	var out [2]*Reply
	if s.Read == 0 && !mutant.On("unfilled-votes") {
		return out, false
	}
	for i, n := range s.Write {
		if n == 0 {
			continue
		}
		if out[i] = p.of(n); out[i] == nil {
			return out, false
		}
	}
	return out, true
}

// Replied returns the slots that have replied.
func (p *Poll) Replied() (slots quorum.Set) {
	for i, s := range p.slots {
		if _, ok := p.slotReplies(s); ok {
			slots |= 1 << i
		}
	}
	return slots
}

// Reached reports whether enough slots have replied.
func (p *Poll) Reached() bool { return p.Replied().Len() >= p.need }

// Found is what the slots of a poll that have replied hold together.
type Found struct {
	// Record is the greatest one, by rule 16. Its kind is 0 if there is none, or if it is dead and may have been
	// removed. Its payload is missing unless Full is set.
	Record record.Record
	Full   bool
	// Decided is set if a majority of slots holds Record, each with all its nodes. Every later round then finds it.
	Decided bool
	// Holders are the nodes that hold Record, Stale those that replied and do not.
	Holders, Stale []uint64
	// Forgotten is the latest version of a request that may have written the key without a trace in
	// Record.
	Forgotten hlc.Timestamp
	// Base is set for a chained round, which has not asked the nodes: it is the time of the ballot that they have promised before.
	Base hlc.Timestamp
	// Overtaken is set for a row that is later than the base of a chained round. A majority refuses that round, whatever it does to the row.
	Overtaken bool
	// Clock is the latest clock of the nodes.
	Clock hlc.Timestamp
	// Logged says that the namespace has a log of changes, for which State.Note is made. LogsAverted says that all nodes can read
	// changelog.Write.Averted.
	Logged, LogsAverted bool
	// Note is the encoded note of the round that proposed Record. It is needed if Logged is set and Decided is not.
	Note []byte
	// Resolved, unless it is nil, reports whether a transaction is known to lock no key, so that Propose may drop its commit record.
	Resolved func(record.Transaction) bool
	// Page is set for a row that does not count towards MaxKeys.
	Page bool
	// NoRoom is DiskFull, PartitionFull, NamespaceFull, NotWritable or 0.
	NoRoom Verdict
	// Opaque, unless it is nil, reports whether Add and Append have to refuse a value.
	Opaque func(value []byte) bool
	// Lifespans is nil if no value ends by itself.
	Lifespans Lifespans
	// Earlier, unless it is nil, is asked for a request that the ledger may have dropped. It returns a record whose ledger has the
	// request, or else says up to when requests are forgotten.
	Earlier func(*Change) record.Record
	// Enough, unless it is nil, reports whether the round has worked for so long that further changes are postponed.
	Enough func() bool
	// MayLock is set if a program that exceeds the limits of a round may get the verdict NeedsLock.
	MayLock bool
}

// certificate returns the greatest GC certificate of all replies. All replicas held equal records up to it,
// so a record that is dead by it is the same as none: some replicas have removed it, and others not yet.
func (p *Poll) certificate() (c hlc.Timestamp) {
	for i := range p.replies {
		c = max(c, p.replies[i].Certificate)
	}
	return c
}

func uncollected(r record.Record, certificate hlc.Timestamp) record.Record {
	if at, dies := r.DeadAt(); dies && at <= certificate {
		return record.Record{}
	}
	return r
}

// Found returns the greatest record of the slots that have replied.
func (p *Poll) Found() Found {
	certificate := p.certificate()
	var top record.Record
	for _, s := range p.slots {
		replies, ok := p.slotReplies(s)
		if !ok {
			continue
		}
		for _, r := range replies {
			if r == nil {
				continue
			}
			if rec := uncollected(r.Record, certificate); compareBallots(rec, top) > 0 {
				top = rec
			}
		}
	}
	return p.found(top, certificate)
}

// Agreed returns the record that a majority of slots holds, even if another slot has a later one: that
// one may never be decided. It reports false if there is none.
func (p *Poll) Agreed() (Found, bool) {
	if mutant.On("greatest-read") {
		return p.Found(), true
	}
	certificate := p.certificate()
	for _, s := range p.slots {
		replies, ok := p.slotReplies(s)
		if !ok {
			continue
		}
		for _, r := range replies {
			if r == nil {
				continue
			}
			if f := p.found(uncollected(r.Record, certificate), certificate); f.Decided {
				return f, true
			}
		}
	}
	return Found{}, false
}

// found describes who holds a record.
func (p *Poll) found(rec record.Record, certificate hlc.Timestamp) Found {
	f := Found{Record: rec}
	for i := range p.replies {
		r := &p.replies[i]
		f.Clock = max(f.Clock, r.Clock)
		if has := uncollected(r.Record, certificate); record.CompareHeaders(has, rec) != 0 {
			f.Stale = append(f.Stale, p.nodes[i])
			continue
		}
		f.Holders = append(f.Holders, p.nodes[i])
		if r.Full && !f.Full {
			f.Record, f.Full = uncollected(r.Record, certificate), true
		}
		if rec.Kind == 0 && !mutant.On("collected-without-trace") {
			f.Forgotten = max(f.Forgotten, r.Promise)
		}
	}
	f.Full = f.Full || rec.Kind != record.Value
	if rec.Ledger != nil {
		f.Forgotten = max(f.Forgotten, rec.Ledger.Forgotten)
	}
	held := 0
	for _, s := range p.slots {
		if replies, ok := p.slotReplies(s); ok && holds(replies, rec, certificate) {
			held++
		}
	}
	f.Decided = held >= p.need
	return f
}

func holds(replies [2]*Reply, rec record.Record, certificate hlc.Timestamp) bool {
	for _, r := range replies {
		if r != nil && record.CompareHeaders(uncollected(r.Record, certificate), rec) != 0 {
			return false
		}
	}
	return true
}
