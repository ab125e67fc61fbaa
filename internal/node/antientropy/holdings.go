package antientropy

import (
	"context"
	"log/slog"
	"slices"
	"sync"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// placeFinder finds the places that are in use. Places that are empty on all their replicas are equal and have no dead
// records. So an idle cluster has work only for what it stores.
type placeFinder struct {
	self   uint64
	store  *storage.Store
	peers  replica.Peers
	logger *slog.Logger
}

type wanted func(ns *topology.Namespace, vnode uint32) bool

// used returns, in order, the wanted places in which this node or a node that shares vnodes with it has records.
func (q placeFinder) used(ctx context.Context, t *topology.Topology, want wanted) []storage.Place {
	out := q.own(t, want)
	for _, h := range q.others(ctx, t) {
		out = append(out, pick(h.Places, t, want)...)
	}
	return union(out)
}

// own returns the wanted places in which this node has records.
func (q placeFinder) own(t *topology.Topology, want wanted) []storage.Place {
	held, err := q.store.Held()
	if err != nil {
		q.logger.Warn("cannot list the vnodes that this node has records of: repair may leave some out", "err", err)
	}
	return pick(held, t, want)
}

// others returns the holdings of the nodes that share vnodes with this one. Nodes that do not reply are left out.
func (q placeFinder) others(ctx context.Context, t *topology.Topology) map[uint64]*replica.Holdings {
	var mu sync.Mutex
	var asked sync.WaitGroup
	out := map[uint64]*replica.Holdings{}
	for _, peer := range t.Sharers(q.self) {
		if !q.peers.Alive(peer) {
			continue
		}
		asked.Go(func() {
			h, err := replica.AskHoldings(ctx, &replicav1.Held{}, func(ctx context.Context, c *replicav1.Call) (*replicav1.Reply, error) {
				return call(ctx, q.peers, t, peer, c)
			})
			if err == nil {
				mu.Lock()
				defer mu.Unlock()
				out[peer] = h
			}
		})
	}
	asked.Wait()
	return out
}

// pick returns the wanted ones of places.
func pick(places []storage.Place, t *topology.Topology, want wanted) (out []storage.Place) {
	for _, p := range places {
		if ns := t.NamespaceByID(p.Namespace); ns != nil && int(p.Vnode) < len(t.Ring) && want(ns, p.Vnode) {
			out = append(out, p)
		}
	}
	return out
}

// union returns places in order, each once.
func union(places []storage.Place) []storage.Place {
	slices.SortFunc(places, storage.Place.Compare)
	return slices.Compact(places)
}
