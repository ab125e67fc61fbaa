package twophase_test

import (
	"errors"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/partition/workspace"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/twophase"
)

// This file has the coordinators and the recovering nodes of the model, which run the product's code. The model cannot copy a function that
// is under way. So it calls that again with the results that it has had so far, and stops it at the first request without one.

// program reads the keys of some shards, and replies with their values. It appends its name to those that it writes.
type program struct {
	name byte
	// declared begins with its home.
	declared, undeclared, writes []int
	isLarge                      bool
}

// values has those of all shards.
type values [shardCount]string

// after returns what a program does when it runs alone.
func (v values) after(p program) (_ values, reply string) {
	for _, shard := range slices.Concat(p.declared, p.undeclared) {
		reply += v[shard] + ","
	}
	for _, shard := range p.writes {
		v[shard] += string(p.name)
	}
	return v, reply
}

func (p program) run(apply func(*caspaxos.Change) (caspaxos.Outcome, bool)) (caspaxos.Verdict, []byte) {
	var reply []byte
	for _, shard := range slices.Concat(p.declared, p.undeclared) {
		o, _ := apply(&caspaxos.Change{Key: keys[shard], Verb: caspaxos.Check})
		reply = append(append(reply, o.Present.Payload...), ',')
		if slices.Contains(p.writes, shard) {
			apply(&caspaxos.Change{Key: keys[shard], Verb: caspaxos.Put, Value: append(slices.Clip(o.Present.Payload), p.name)})
		}
	}
	return caspaxos.Applied, reply
}

func (p program) request() caspaxos.Change {
	return caspaxos.Change{Key: keys[p.declared[0]], Verb: caspaxos.Run, Transaction: record.Transaction{ID: uint64(p.name), Since: 1}, ReadOnly: len(p.writes) == 0}
}

// inOneRound returns the request for a program of one shard.
func (p program) inOneRound() request {
	change := p.request()
	change.Program = func(tx *caspaxos.Tx) (caspaxos.Verdict, []byte) { return p.run(tx.Apply) }
	return requestFor(change)
}

// batch is what a coordinator runs.
type batch struct {
	// shards are those that the programs declare, with the primary first.
	shards   []int
	programs []program
}

// position is an actor after some results.
type position struct {
	actor func(*replay)
	past  [][]twophase.Result
	// pending are the requests that it waits for. endings are those of its programs, once it has decided.
	pending []id
	endings []twophase.Ending
	next    map[[shardCount]id]id
}

// replay is one call of an actor.
type replay struct {
	past    [][]twophase.Result
	pending []request
	endings []twophase.Ending
	clock   record.Version
}

var errSuspended = errors.New("the actor waits for results")

func (r *replay) call(actor func(*replay)) {
	defer func() {
		if p := recover(); p != nil && p != errSuspended {
			panic(p)
		}
	}()
	actor(r)
}

func (r *replay) send(requests ...request) []twophase.Result {
	if len(requests) == 0 {
		return nil
	}
	if len(r.past) == 0 {
		r.pending = requests
		panic(errSuspended)
	}
	results := r.past[0]
	r.past = r.past[1:]
	for _, result := range results {
		r.clock.Time = max(r.clock.Time, result.Version.Time)
	}
	return results
}

func (r *replay) steps(steps ...caspaxos.Change) []twophase.Result {
	var requests []request
	for _, step := range steps {
		requests = append(requests, requestFor(step))
	}
	return r.send(requests...)
}

func (r *replay) newVersion() (record.Version, error) {
	r.clock.Time = max(r.clock.Time, epoch) + 1
	return r.clock, nil
}

// store is the workspace.Store of a coordinator without replicas.
type store struct {
	*replay
	shard int
}

func (store) Own([]byte) []byte { return nil }

func (s store) Majority(q *partition.Query) (partition.Page, error) {
	r := s.send(request{shard: s.shard, read: q.Keys})[0]
	return partition.Page{Rows: r.Rows}, r.Err
}

func (s store) Stage(key, value []byte) error {
	v := record.Version{Time: epoch}
	rec := record.Record{Version: v, Kind: record.Value, Payload: value, Ledger: &record.Ledger{Written: v}}
	return s.send(request{shard: s.shard, stage: partition.Row{Key: key, Record: record.Encode(rec)}})[0].Err
}

func headsOf(shards []int) (all [][]byte) {
	for _, shard := range shards {
		all = append(all, heads[shard])
	}
	return all
}

func (p program) forTransaction(transaction uint64) *twophase.Program {
	out := &twophase.Program{Request: p.request(), Heads: headsOf(p.declared), IsLarge: p.isLarge}
	for _, shard := range p.declared {
		out.Keys = append(out.Keys, keys[shard])
	}
	out.Run = func(rows *twophase.Rows) (caspaxos.Verdict, []byte) { return p.run(rows.Apply) }
	out.RunLarge = func(cfg workspace.Config) (caspaxos.Outcome, []partition.Log, error) {
		logID := func() uint64 { return transaction }
		return workspace.Run(cfg, logID, func(w *workspace.Workspace) (caspaxos.Verdict, []byte) { return p.run(w.Apply) })
	}
	return out
}

func coordinator(transaction uint64, b batch) func(*replay) {
	return func(r *replay) {
		r.clock.Incarnation = transaction
		t := twophase.New(twophase.Config{
			Rule: rule, ID: transaction, Coordinator: transaction, Steps: r.steps, NewVersion: r.newVersion, MaxBytes: 1 << 20,
			Store: func(head []byte) workspace.Store { return store{r, rule.ShardOf(head)} },
			Claim: func([][]byte) bool { return true },
		})
		var programs []*twophase.Program
		for _, p := range b.programs {
			programs = append(programs, p.forTransaction(transaction))
		}
		r.endings = t.Decide(headsOf(b.shards), programs)
		_ = t.Release() // the model checks what is left
	}
}

func recoverer(shard int, h *partition.Holder) func(*replay) {
	return func(r *replay) { _ = twophase.Recover(r.steps, heads[shard], h) }
}

// wholeValue returns the value in the reply of a program that has read one shard.
func wholeValue(reply []byte) string { return strings.TrimSuffix(string(reply), ",") }
