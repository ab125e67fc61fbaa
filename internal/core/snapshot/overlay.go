package snapshot

import (
	"bytes"
	"errors"
	"maps"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/txn"
)

// After these errors, another capture may succeed.
var (
	ErrUndecided    = errors.New("it cannot be known whether a write had taken effect")
	ErrLargeProgram = errors.New("a large command was storing its writes")
)

// Images reads the images of one capture.
type Images interface {
	// Headers returns what the members have of each key.
	Headers(keys [][]byte) ([][]Held, error)
	// Records returns the whole record of each key from the image of the node at the same index.
	Records(keys [][]byte, nodes []uint64) ([]record.Record, error)
	// Lineage returns the version that is decided for each register by now, and the parents of all proposals until then.
	Lineage(registers [][]byte) ([]record.Version, Parents, error)
}

// Overlay returns the records that all members put over their images, in the order of their keys. With them, the greatest record of any
// quorum of replicas is that of the snapshot, and so is the record of a copy. The last ones may have the range tombstones of
// their partitions, which members apply to their stored rows.
func Overlay(images Images, rule partition.Rule, quorum int, pending [][]byte) (partition.Rows, error) {
	r := &resolver{images: images, rule: rule, quorum: quorum, keys: map[string]*keyState{}}
	var registers, rows [][]byte
	for _, key := range pending {
		if rule.Groups() && !rule.IsHead(key) {
			rows = append(rows, key)
		} else {
			registers = append(registers, key)
		}
	}
	if err := r.decide(registers); err != nil {
		return nil, err
	}
	leftOut, err := r.openHeads()
	if err != nil {
		return nil, err
	}
	if err := r.applyDecisions(); err != nil {
		return nil, err
	}
	if err := r.readStored(append(rows, leftOut...), true); err != nil {
		return nil, err
	}
	if err := r.fetchPayloads(); err != nil {
		return nil, err
	}
	return r.resolveLocks()
}

type resolver struct {
	images Images
	rule   partition.Rule
	quorum int
	keys   map[string]*keyState
}

// keyState is the record of a key in the snapshot, before transactions are resolved.
type keyState struct {
	Held
	// overlaid is set if some image may show something else.
	overlaid   bool
	hasPayload bool
}

// decide finds the records of registers (rules 4 and 5).
func (r *resolver) decide(registers [][]byte) error {
	all, err := r.images.Headers(registers)
	if err != nil {
		return err
	}
	var disputed [][]byte
	var disputes [][]Held
	for i, key := range registers {
		if agreed, ok := Agreed(all[i], r.quorum); ok {
			r.choose(key, agreed, all[i])
		} else {
			disputed, disputes = append(disputed, key), append(disputes, all[i])
		}
	}
	if len(disputed) > 0 {
		decided, parents, err := r.images.Lineage(disputed)
		if err != nil {
			return err
		}
		for i, key := range disputed {
			ancestor, ok := Ancestor(disputes[i], decided[i], parents)
			if !ok {
				return ErrUndecided
			}
			r.choose(key, ancestor, disputes[i])
		}
	}
	return r.fetchPayloads()
}

func (r *resolver) choose(key []byte, chosen Held, images []Held) {
	differ := slices.ContainsFunc(images, func(h Held) bool { return !h.has(chosen.Record) })
	r.keys[string(key)] = &keyState{Held: chosen, overlaid: differ || IsUnfinished(chosen.Record)}
}

// fetchPayloads completes the records that are overlaid.
func (r *resolver) fetchPayloads() error {
	var keys [][]byte
	var nodes []uint64
	for key, s := range r.keys {
		if s.overlaid && !s.hasPayload && s.Record.Kind == record.Value {
			keys, nodes = append(keys, []byte(key)), append(nodes, s.Node)
		}
	}
	records, err := r.images.Records(keys, nodes)
	for i, rec := range records {
		s := r.keys[string(keys[i])]
		s.Record, s.hasPayload = rec, true
	}
	return err
}

// openHeads replaces the heads by the rows that they carry, and returns the keys of those that they have left out (rule 6).
func (r *resolver) openHeads() (leftOut [][]byte, _ error) {
	if !r.rule.Groups() {
		return nil, nil
	}
	heads := r.keys
	r.keys = map[string]*keyState{}
	for _, head := range heads {
		rows, err := partition.DecodeRows(head.Record.Payload)
		if err != nil {
			return nil, err
		}
		if rows.HasCommittedLock() && !mutant.On("snapshot-within-large-program") {
			return nil, ErrLargeProgram
		}
		for _, row := range rows {
			rec, err := row.Decode()
			if err != nil {
				return nil, err
			}
			r.keys[string(row.Key)] = &keyState{Held: Held{Record: rec}, overlaid: !mutant.On("snapshot-without-heads"), hasPayload: true}
		}
		leftOut = append(leftOut, head.Record.LeftOut()...)
	}
	return leftOut, nil
}

// readStored adds keys that are not known yet. They are rows, or registers that were not pending, so all their records are decided.
func (r *resolver) readStored(keys [][]byte, overlaid bool) error {
	keys = slices.DeleteFunc(keys, func(key []byte) bool { return r.keys[string(key)] != nil })
	all, err := r.images.Headers(keys)
	for i, images := range all {
		r.keys[string(keys[i])] = &keyState{Held: Greatest(images), overlaid: overlaid}
	}
	return err
}

// resolveLocks returns the overlay, in which each locked key has its new value or its old one (rule 7).
func (r *resolver) resolveLocks() (overlay partition.Rows, _ error) {
	overlaid := slices.DeleteFunc(slices.Sorted(maps.Keys(r.keys)), func(key string) bool {
		isInternal := r.rule.Reserves([]byte(key)) && !partition.IsPage([]byte(key))
		return !r.keys[key].overlaid || isInternal
	})
	for range 2 { // first the primary keys, and then the keys that these name
		if err := r.readStored(r.keysOfLocks(), false); err != nil {
			return nil, err
		}
	}
	for _, key := range overlaid {
		rec, err := r.throughLock([]byte(key))
		if err != nil {
			return nil, err
		}
		overlay = append(overlay, partition.Row{Key: []byte(key), Record: record.Encode(rec)})
	}
	return r.withRangeTombstones(overlay), nil
}

// withRangeTombstones removes the rows that the range tombstones of their own shards delete, and appends the rows of those.
func (r *resolver) withRangeTombstones(overlay partition.Rows) partition.Rows {
	var rows partition.Rows
	byShard := map[int]partition.RangeTombstones{}
	for shard, head := range r.rule.Heads() {
		key := partition.TombstonesKey(head)
		if s := r.keys[string(key)]; s != nil && s.Record.Kind == record.Value {
			byShard[shard] = partition.DecodeRangeTombstones(s.Record.Payload)
			rows = append(rows, partition.Row{Key: key, Record: record.Encode(s.Record)})
		}
	}
	slices.SortFunc(rows, func(a, b partition.Row) int { return bytes.Compare(a.Key, b.Key) }) // shard 10 precedes shard 2
	overlay = slices.DeleteFunc(overlay, func(row partition.Row) bool { return byShard[r.rule.ShardOf(row.Key)].Deletes(row.Key, row.Record) })
	return append(overlay, rows...)
}

// keysOfLocks returns the keys that the known locks name.
func (r *resolver) keysOfLocks() (keys [][]byte) {
	for _, s := range r.keys {
		switch lock := s.Record.Lock(); {
		case lock == nil:
		case lock.Primary != nil:
			keys = append(keys, lock.Primary)
		default:
			keys = append(keys, lock.Secondaries...)
		}
	}
	slices.SortFunc(keys, bytes.Compare)
	return slices.CompactFunc(keys, bytes.Equal)
}

// throughLock returns the record of a key as readers see it.
func (r *resolver) throughLock(key []byte) (record.Record, error) {
	rec := r.keys[string(key)].Record
	lock := rec.Lock()
	switch {
	case rec.Kind == 0:
		return record.Record{Kind: record.Tombstone}, nil
	case lock == nil || mutant.On("snapshot-ignores-locks"):
		return rec, nil
	}
	status, err := txn.CheckStatus(key, lock, func(keys ...[]byte) (votes []txn.Vote) {
		for _, key := range keys {
			votes = append(votes, txn.Vote{Outcome: caspaxos.VoteOf(r.keys[string(key)].Record, 0, lock.Transaction)})
		}
		return votes
	})
	if status.State == txn.Committed && lock.Kind != 0 {
		return lock.Resolved(rec, status.Version), nil
	}
	return rec, err // it keeps its lock, under which its value does not expire
}
