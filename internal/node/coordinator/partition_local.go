package coordinator

import (
	"context"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/localread"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// This file answers reads from the cache of a proposer: see internal/core/localread/DESIGN.md.

// announce tells local reads which rows the round is about to change.
func (o partitionRound) announce() {
	if o.rows.round.Cleared {
		o.known.view.Close()
	} else {
		o.known.view.Propose(o.rows.carried)
	}
}

// confirmView follows a round that has succeeded.
func (o partitionRound) confirmView() {
	isLocked := (o.head.locked || o.head.holder != nil) && !mutant.On("local-read-passes-a-lock")
	if isLocked || !o.prepare.namespace.LocalReads {
		o.known.view.Close()
		return
	}
	o.known.view.Confirm(localread.Confirmation{Ballot: o.ballot().Time, Epoch: o.prepare.topology.Epoch, BeganAt: o.bootTime})
}

// RunLocally is Run for a program that only reads. It needs no round if the namespace allows that, and this node has the rows.
func (c *Coordinator) RunLocally(ctx context.Context, ns *topology.Namespace, keys [][]byte, program []byte, commands int, session *localread.Session) ([]byte, error) {
	reply, _, err := c.runProgram(ctx, ns, keys, program, commands, true, session)
	return reply, err
}

// readLocally returns the reply of a program, or nil if that needs a round.
func (c *Coordinator) readLocally(ctx context.Context, ns *topology.Namespace, head, program []byte, session *localread.Session) []byte {
	t, known := c.cfg.Fence.Topology(), c.known.find(namespacedKey{ns.ID, string(head)})
	if known == nil || c.cfg.Refuse() != nil {
		return nil
	}
	now := c.cfg.BootClock()
	read, ok := known.view.Begin(known, t.Epoch, session, now)
	if !ok {
		return nil
	}
	rows := &localTx{read: read}
	verdict, reply := c.interpret(ctx, ns.Name, program, &Tx{c: c, rows: rows, topology: t, namespace: ns, register: head, readOnly: true})
	if rows.needsRound || verdict != caspaxos.Applied {
		return nil
	}
	if known.view.NeedsRenewal(now) {
		nothing := caspaxos.Change{Verb: caspaxos.Run, ReadOnly: true}
		c.submit(ns, head, &keyChange{Change: nothing, deadline: time.Now().Add(requestTimeout), answer: func(decision, error) {}})
	}
	c.rounds.localReads.Inc()
	return reply
}

// NoteWrite lets the local reads of a session see a write that has just ended. The timestamp is that of the write, or 0 if that is not known.
func (c *Coordinator) NoteWrite(ns *topology.Namespace, keys [][]byte, at hlc.Timestamp, session *localread.Session) {
	isCached := at != 0 && len(keys) > 0
	for i := 0; i < len(keys) && isCached; i++ {
		known := c.known.find(namespacedKey{ns.ID, string(ns.RegisterOf(keys[i]))})
		isCached = known != nil && localread.Includes(known, keys[i], at)
	}
	if !isCached {
		session.Wrote(c.cfg.BootClock())
	}
}

// localTx are the txRows of a local read.
type localTx struct {
	read       localread.Read
	needsRound bool
}

func (tx *localTx) Apply(c *caspaxos.Change) (caspaxos.Outcome, bool) {
	rec, ok := tx.read.Get(c.Key)
	tx.needsRound = tx.needsRound || !ok || c.Verb != caspaxos.Check
	return caspaxos.Outcome{Verdict: caspaxos.Applied, Version: rec.Written(), Present: rec}, !tx.needsRound
}

func (tx *localTx) ScanKeys(partition.Query, func([]byte, bool) bool) ([]byte, bool) {
	tx.needsRound = true
	return nil, false
}

func (tx *localTx) End(caspaxos.Verdict) { tx.needsRound = true }
func (tx *localTx) Create([]byte)        {}
