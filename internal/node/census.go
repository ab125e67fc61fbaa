package node

import (
	"context"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/pace"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

const (
	// censusInterval is how often each census is moved to the present, and tried again after a failure.
	censusInterval = time.Minute
	// censusSlice is how long one place is read before the others have their turn.
	censusSlice = 20 * time.Millisecond
)

// keepCensuses has the store count the keys of each database in the namespaces that are one partition or sharded, until ctx ends.
func (n *Node) keepCensuses(ctx context.Context) {
	censuses, bounds := &n.store.Census, database.Bounds()
	changed := make(chan struct{}, 1)
	advance := time.NewTicker(censusInterval)
	defer advance.Stop()
	var tracked *topology.Topology
	for ctx.Err() == nil {
		stop := n.fence.OnAdvance(func() { chans.Signal(changed) })
		if t := n.fence.Topology(); t != tracked {
			censuses.Track(countedPlaces(t))
			tracked = t
		}
		due := censuses.Due()
		for _, p := range due {
			n.readCensus(ctx, p, bounds)
		}
		wake := censuses.Wake()
		if len(due) > 0 {
			wake = closedChannel
		}
		select {
		case <-advance.C:
			censuses.Advance(n.clock.Now())
		case <-wake:
		case <-changed:
		case <-ctx.Done():
		}
		stop()
	}
}

var closedChannel = func() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}()

// readCensus reads what the census of a place needs, for at most censusSlice, and then rests.
func (n *Node) readCensus(ctx context.Context, p storage.Place, bounds [][]byte) {
	began := time.Now()
	for ctx.Err() == nil && time.Since(began) < censusSlice {
		hasRead, err := n.store.Census.Step(p, bounds, n.clock.Now())
		if err != nil {
			n.cfg.Logger.Warn("DBSIZE and RANDOMKEY may be slow for the moment", "err", err)
		}
		if !hasRead {
			break
		}
	}
	n.pacer.Yield(ctx, pace.Census, time.Since(began), nil)
}

// countedPlaces returns the places of the namespaces that are one partition or sharded. Those that this node does not hold are empty, and cost nothing.
func countedPlaces(t *topology.Topology) (places []storage.Place) {
	for i := range t.Namespaces {
		ns := &t.Namespaces[i]
		if !ns.IsKeyspace() || !t.Formed() {
			continue
		}
		for _, v := range t.VnodesOf(ns) {
			places = append(places, storage.Place{Namespace: ns.ID, Vnode: v})
		}
	}
	return places
}
