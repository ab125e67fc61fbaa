package coordinator

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/census"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/twophase"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// This file has what a program can do to a whole partition in constant time: count its keys, pick one, and clear it. The rules are those of
// internal/core/census/DESIGN.md.

// Confine makes Count and Sample answer for the shard of the round alone.
func (tx *Tx) Confine() { tx.isConfined = true }

// wholePartition returns the rows of the round, or nil unless the program runs in a round that has all the keys that it asks about.
func (tx *Tx) wholePartition() *roundRows {
	inRound, ok := tx.rows.(partitionTx)
	if !ok || tx.namespace.Partition != partition.None && !tx.isConfined {
		return nil
	}
	return inRound.rows
}

// Clear deletes all keys of users in some ranges by range tombstones. It reports false if this is not possible here.
// REQUIRES: the program writes nothing afterwards.
func (tx *Tx) Clear(ranges []partition.KeyRange) (cleared bool, _ error) {
	if shards, ok := tx.rows.(*twophase.Rows); ok {
		if !shards.Clear(ranges) {
			return false, errProgramEnded
		}
		return true, nil
	}
	rows := tx.wholePartition()
	if rows == nil {
		return false, nil
	}
	value, ok := rows.round.Clearing(ranges)
	if !ok {
		return false, errProgramEnded
	}
	_, err := tx.apply(caspaxos.Change{Key: partition.TombstonesKey(tx.register), Verb: caspaxos.Put, Value: value, Reclaims: true})
	return true, err
}

// recentRows returns the rows of users that a majority may not have stored yet, as the program sees them. The stored rows of these keys do not
// count. They are those of a head that are not flushed, and those that have changed since.
func (tx *Tx) recentRows(head partition.Rows, flushed hlc.Timestamp, changed partition.Changed, nowMillis int64) (recent []census.Row, _ error) {
	for _, row := range head {
		isFlushed := flushed != 0 && row.Time() <= flushed
		if isFlushed || partition.IsReserved(row.Key) || changed.Changes(row.Key) {
			continue
		}
		rec, err := row.Decode()
		if err != nil {
			return nil, err
		}
		recent = append(recent, census.Row{Key: row.Key, HasValue: rec.IsLive(nowMillis), ExpiresAt: rec.ExpiresAt})
	}
	for _, key := range slices.Sorted(changed.Added()) {
		if partition.IsReserved([]byte(key)) {
			continue
		}
		o, err := tx.apply(caspaxos.Change{Key: []byte(key), Verb: caspaxos.Check})
		if err != nil {
			return nil, err
		}
		recent = append(recent, census.Row{Key: []byte(key), HasValue: o.Present.Kind == record.Value, ExpiresAt: o.Present.ExpiresAt})
	}
	return recent, nil
}

func (tx *Tx) recentInRound(rows *roundRows) ([]census.Row, error) {
	return tx.recentRows(rows.round.Carried(), rows.round.Flushed, rows.round, rows.nowMillis())
}

func (r *roundRows) nowMillis() int64 { return r.prepare.now.Millis() }

// Count returns tallies that add up to those of the keys of users, after the writes of the program so far. Each has a key of its section. It
// reports false if they cannot be known without a scan.
func (tx *Tx) Count() (tallies []census.SectionTally, known bool, _ error) {
	if shards, ok := tx.rows.(*twophase.Rows); ok {
		return tx.countShards(shards)
	}
	rows := tx.wholePartition()
	if rows == nil {
		return nil, false, nil
	}
	recent, err := tx.recentInRound(rows)
	if err != nil {
		return nil, false, err
	}
	tallies, known, err = rows.count(recent, rows.round.Carried())
	if err != nil {
		rows.failure = err
		return nil, false, errProgramEnded
	}
	return tallies, known, nil
}

// countShards is Count within a transaction across shards.
func (tx *Tx) countShards(rows *twophase.Rows) (all []census.SectionTally, known bool, _ error) {
	shards, ok := rows.Partitions()
	if !ok {
		return nil, false, errProgramEnded
	}
	var heads partition.Rows
	for _, shard := range shards {
		heads = append(heads, shard.Head...)
	}
	recent, err := tx.recentRows(heads, 0, rows, rows.NowMillis())
	if err != nil {
		return nil, false, err
	}
	rule, byShard := tx.namespace.Partition, map[int][]census.Row{}
	for _, row := range recent {
		byShard[rule.ShardOf(row.Key)] = append(byShard[rule.ShardOf(row.Key)], row)
	}
	for _, shard := range shards {
		var tallies []census.SectionTally
		store := shard.Store.(*rowStore)
		err := store.read(func() (err error) {
			tallies, known, err = store.rows.count(byShard[rule.ShardOf(shard.HeadKey)], shard.Head)
			return err
		})
		if err != nil || !known { // after a failure, the scan fails, too
			return nil, false, nil
		}
		all = append(all, tallies...)
	}
	return all, true, nil
}

// count is Count for one partition, with the recent rows and the rows of its head.
func (r *rowReader) count(recent []census.Row, head partition.Rows) (tallies []census.SectionTally, known bool, _ error) {
	q := &partition.Query{Census: true}
	for _, row := range recent {
		if !mutant.On("recent-rows-counted-twice") {
			q.Keys = append(q.Keys, row.Key)
		}
		if row.HasValue {
			tallies = append(tallies, census.SectionTally{Start: row.Key, Tally: row.Tally()})
		}
	}
	if len(firstKeys(q.Keys)) < len(q.Keys) {
		return nil, false, nil
	}
	stored, err := r.agreedCensus(q, head.RangeTombstones().Latest())
	for _, t := range stored.GetTallies() {
		tallies = append(tallies, census.SectionTally{Start: t.Start, Tally: census.Tally{Keys: t.Keys, Expiring: t.Expiring, ExpirySum: t.ExpirySum}})
	}
	return tallies, stored != nil, err
}

const (
	// Replicas differ for a moment if one of them is just storing a flush. So they are asked censusTries times, censusPause apart.
	censusTries = 3
	censusPause = time.Millisecond
)

// agreedCensus returns the census on which a majority agrees, or nil (rules 2 and 3). Its replicas must have the range tombstones of a time.
func (r *rowReader) agreedCensus(q *partition.Query, cleared hlc.Timestamp) (*replicav1.Census, error) {
	for try := range censusTries {
		first := r.prepare
		p, err := first.c.newPreparePhase(r.run, first.topology, first.namespace, first.key, record.Version{}, first.now, nil)
		if err != nil {
			return nil, err
		}
		p.rows, p.skipHead = q.Proto(), true
		if try == 0 {
			err = p.collect()
		} else {
			r.run.sleep(censusPause)
			err = p.collectAll()
		}
		if err != nil {
			return nil, err
		}
		for _, reply := range p.pages {
			if latest := hlc.Timestamp(max(reply.page.GetCensus().GetLatest(), reply.page.GetCleared())); latest > r.bound {
				return nil, tooLow(latest)
			}
		}
		if agreed := agreement(p, cleared); agreed != nil {
			return agreed, nil
		}
	}
	return nil, nil
}

// agreement returns the census that the replies of a majority of the slots have, or nil.
func agreement(p *preparePhase, cleared hlc.Timestamp) *replicav1.Census {
	var votes []*replicav1.Census
	for _, reply := range p.pages {
		if reply.page.GetCensus() != nil && reply.node == p.slots[reply.slot].Read && hlc.Timestamp(reply.page.GetCleared()) >= cleared {
			votes = append(votes, reply.page.GetCensus())
		}
	}
	for _, candidate := range votes {
		equal := 0
		for _, other := range votes {
			if slices.EqualFunc(candidate.GetTallies(), other.GetTallies(), isSameTally) {
				equal++
			}
		}
		if equal >= p.need || mutant.On("census-of-one-replica") {
			return candidate
		}
	}
	return nil
}

func isSameTally(a, b *replicav1.Tally) bool {
	return bytes.Equal(a.Start, b.Start) && a.Keys == b.Keys && a.Digest == b.Digest
}

// sampleTries is how many keys of its own replica a program tries. They are wrong if the replica is stale.
const sampleTries = 16

// Sample returns a random key with a value from some ranges of whole sections. It returns nil if it has found none, which proves nothing.
func (tx *Tx) Sample(ranges []partition.KeyRange) ([]byte, error) {
	rows := tx.wholePartition()
	if rows == nil || tx.c.cfg.Sample == nil {
		return nil, nil
	}
	recent, err := tx.recentInRound(rows)
	if err != nil {
		return nil, err
	}
	var deleted [][]byte
	for _, row := range recent {
		if !row.HasValue {
			deleted = append(deleted, row.Key)
		}
	}
	slices.SortFunc(deleted, bytes.Compare)
	recent = slices.DeleteFunc(recent, func(row census.Row) bool {
		return !row.HasValue || !slices.ContainsFunc(ranges, func(r partition.KeyRange) bool { return r.Has(row.Key) })
	})
	for range sampleTries {
		key, stored := tx.c.cfg.Sample(storage.Place{Namespace: tx.namespace.ID, Vnode: rows.prepare.vnode}, ranges, rows.nowMillis(), deleted)
		if stored == 0 || rand.IntN(stored+len(recent)) < len(recent) {
			break
		}
		if key == nil {
			continue
		}
		o, err := tx.apply(caspaxos.Change{Key: key, Verb: caspaxos.Check})
		if err != nil || o.Present.Kind == record.Value {
			return key, err
		}
	}
	if len(recent) == 0 {
		return nil, nil
	}
	return recent[rand.IntN(len(recent))].Key, nil
}
