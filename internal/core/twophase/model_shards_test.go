package twophase_test

import (
	"fmt"
	"maps"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/twophase"
)

// This file has the shards of the model. Their rounds are the product's, and are atomic: the model of package partition shows that they are.

const shardCount = 3

var (
	rule, _ = partition.Sharded(shardCount)
	heads   = rule.Heads()
	// keys has the only key of each shard.
	keys = [shardCount][]byte{[]byte("b"), []byte("c"), []byte("a")}
	// epoch is before all versions. Each shard and each coordinator counts on from there, so that the order of unrelated events leaves no trace.
	epoch = hlc.At(1_000_000)
)

// id is the number of a value in a table. 0 stands for none.
type id int32

// table gives equal values the same id, so that a state of the model is a few numbers.
type table[T any] struct {
	ids    map[string]id
	values []T
}

func (t *table[T]) add(value T) id {
	if t.ids == nil {
		t.ids, t.values = map[string]id{}, make([]T, 1)
	}
	text := fmt.Sprintf("%v", value)
	if t.ids[text] == 0 {
		t.ids[text] = id(len(t.values))
		t.values = append(t.values, value)
	}
	return t.ids[text]
}

// shard is the state of a partition. Both fields have encoded records.
type shard struct {
	head   []byte
	stored map[string][]byte
}

// request is a message to a shard. It has a change for a round, or else rows to read or a row to stage outside of rounds.
type request struct {
	shard  int
	change caspaxos.Change
	read   [][]byte
	stage  partition.Row
}

func requestFor(change caspaxos.Change) request {
	return request{shard: rule.ShardOf(change.Key), change: change}
}

func (q request) String() string {
	return fmt.Sprintf("%d %v %q %q", q.shard, q.change, q.read, q.stage)
}

func (q request) describe() string {
	steps := map[caspaxos.Step]string{caspaxos.Lock: "Lock", caspaxos.Resolve: "Commit", caspaxos.Abort: "Abort", caspaxos.Unlock: "Finish"}
	switch {
	case q.read != nil:
		return fmt.Sprint("a read at shard ", q.shard)
	case q.stage.Key != nil:
		return fmt.Sprint("a segment at shard ", q.shard)
	case q.change.Step == caspaxos.NoStep:
		return fmt.Sprint("a write at shard ", q.shard)
	}
	return fmt.Sprintf("%s of transaction %d at shard %d", steps[q.change.Step], q.change.ID, q.shard)
}

func (s shard) serve(q request) (shard, twophase.Result) {
	var r twophase.Result
	switch {
	case q.read != nil:
		for _, key := range q.read {
			if encoded := s.stored[string(key)]; encoded != nil {
				r.Rows = append(r.Rows, partition.Row{Key: key, Record: encoded})
			}
		}
		return s, r
	case q.stage.Key != nil:
		return s.with(partition.Rows{q.stage}), r
	}
	return s.round(q)
}

func (s shard) with(rows partition.Rows) shard {
	stored := map[string][]byte{}
	maps.Copy(stored, s.stored)
	for _, row := range rows {
		stored[string(row.Key)] = row.Record
	}
	return shard{s.head, stored}
}

// round runs a round for one change, and flushes its rows.
func (s shard) round(q request) (shard, twophase.Result) {
	head, _ := record.Decode(s.head) // none at first
	source := func(key []byte) (rec record.Record, _ hlc.Timestamp, _ error) {
		rec, _ = record.Decode(s.stored[string(key)])
		return rec, 0, nil
	}
	round := partition.Round{
		Rule: rule, HeadKey: heads[q.shard], Found: caspaxos.Found{Record: head, Decided: true}, Flushed: head.Version.Time,
		Index: &partition.LedgerIndex{}, Cache: &partition.Cache{}, Stored: source, Speculate: source,
		Headers: func([][]byte) partition.Source { return source },
		Confirm: func() error { return nil },
		Check:   func(record.Record) error { return nil },
	}
	version := record.Version{Time: max(epoch, head.Version.Time, q.change.Version.Time) + 1}
	proposal, err := round.Propose([]record.Version{version}, []caspaxos.Change{q.change})
	if err != nil {
		panic(err)
	}
	r := twophase.Result{Outcome: proposal.Outcomes[0]}
	if r.Verdict == caspaxos.Locked {
		r.Rows = round.Known(proposal.Rows, &q.change, head.Version.Time)
	}
	if proposal.Head.Kind == 0 {
		return s, r
	}
	s.head = record.Encode(proposal.Head)
	return s.with(proposal.Rows), r
}

// holder returns the transaction that has locked the shard, or nil.
func (s shard) holder() *partition.Holder {
	head, _ := record.Decode(s.head)
	rows, _ := partition.DecodeRows(head.Payload)
	return rows.Holder()
}
