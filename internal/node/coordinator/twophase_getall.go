package coordinator

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"slices"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// This file has how a get of several keys reads them in a sharded namespace.

// readShards is getAllRequest.read by one page for each shard. It returns nothing if a page does not have all its keys.
func (g *getAllRequest) readShards(r *run) ([]keySnapshot, error) {
	places := map[int][]int{}
	for i, key := range g.keys {
		shard := g.ns.Partition.ShardOf(key)
		places[shard] = append(places[shard], i)
	}
	shards := slices.Sorted(maps.Keys(places))
	snapshots, errs := make([]keySnapshot, len(g.keys)), make([]error, len(shards))
	var isIncomplete atomic.Bool
	r.each(len(shards), func(r *run, n int) {
		keys := topology.Convert(places[shards[n]], func(i int) []byte { return g.keys[i] })
		head := g.ns.RegisterOf(keys[0])
		var found []keySnapshot
		found, errs[n] = g.readPartition(r, head, append(keys, partition.TombstonesKey(head)))
		if found == nil {
			isIncomplete.Store(true)
			return
		}
		// A key that is absent at two reads may have been written and cleared between them.
		cleared := found[len(keys)].value.Written().Time
		for j, i := range places[shards[n]] {
			snapshots[i] = found[j]
			snapshots[i].forgotten = max(found[j].forgotten, cleared)
		}
	})
	if isIncomplete.Load() {
		return nil, cmp.Or(errs...)
	}
	return snapshots, nil
}

// readLockingShards reads the keys within a transaction across their shards.
func (g *getAllRequest) readLockingShards(r *run) ([]keySnapshot, error) {
	read := &keyChange{keys: g.keys, crosses: true, Change: caspaxos.Change{Verb: caspaxos.Run, ReadOnly: true, Transaction: record.Transaction{ID: rand.Uint64()}}}
	d, err := g.c.awaitRead(r, g.c.cfg.Fence.Topology(), g.ns, g.keys[0], read)
	if err != nil {
		return nil, err
	}
	rows, err := partition.DecodeRows(d.Reply)
	snapshots := make([]keySnapshot, len(g.keys))
	for i := 0; i < len(rows) && err == nil; i++ {
		var rec record.Record
		rec, err = rows[i].Decode()
		snapshots[i].receipt = proto.CloneOf(d.receipt)
		snapshots[i].receipt.Version = versionProto(rec.Written())
		if rec.Kind == record.Value {
			snapshots[i].value = rec
		}
	}
	return snapshots, err
}
