package quota

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const (
	// sizesLast is for how long the size of a vnode counts without a report: longer than another replica needs to take over.
	sizesLast = 30 * time.Second
	// After so many intervals, all nodes have reported, and the ages of a node that has not are dropped.
	completeAfter = 4
)

// Aggregator adds up what the nodes report. Every node has one, and all use that of the same node. It stores nothing, so any other can
// take its place. It is safe for concurrent use.
type Aggregator struct {
	adminv1.UnimplementedQuotaServiceServer
	topology func() *topology.Topology
	mu       struct {
		sync.Mutex
		namespaces map[uint32]*reports
		// since is from when on nodes have reported without a break, and last when one has.
		since, last time.Time
		// totals were computed at summed.
		totals []*adminv1.NamespaceTotal
		summed time.Time
	}
}

// reports are those of a namespace. A vnode has one size, from any node, so none is counted twice while its replicas change.
type reports struct {
	vnodes map[uint32]dated[uint64]
	ages   map[uint64]dated[ages]
}

type dated[T any] struct {
	value T
	at    time.Time
}

// ExchangeSizes implements adminv1.QuotaServiceServer.
func (a *Aggregator) ExchangeSizes(_ context.Context, r *adminv1.ExchangeSizesRequest) (*adminv1.ExchangeSizesResponse, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	m, now, t := &a.mu, time.Now(), a.topology()
	complete := completeAfter * intervalOf(t)
	if now.Sub(m.last) > complete {
		m.namespaces, m.since = map[uint32]*reports{}, now
	}
	m.last = now
	for _, sizes := range r.GetNamespaces() {
		of := m.namespaces[sizes.GetNamespaceId()]
		if of == nil {
			of = &reports{map[uint32]dated[uint64]{}, map[uint64]dated[ages]{}}
			m.namespaces[sizes.GetNamespaceId()] = of
		}
		for vnode, bytes := range sizes.GetVnodes() {
			of.vnodes[vnode] = dated[uint64]{bytes, now}
		}
		for _, vnode := range sizes.GetUnmeasured() {
			of.vnodes[vnode] = dated[uint64]{of.vnodes[vnode].value, now}
		}
		of.ages[r.GetIncarnation()] = dated[ages]{agesOf(sizes.GetAges()), now}
	}
	if now.Sub(m.since) < complete {
		return &adminv1.ExchangeSizesResponse{}, nil
	}
	if now.Sub(m.summed) >= minInterval/8 || len(t.Nodes) < 16 { // many nodes share the work
		m.totals, m.summed = a.sum(t, now, complete), now
	}
	return &adminv1.ExchangeSizesResponse{Namespaces: m.totals}, nil
}

// REQUIRES: a.mu is held.
func (a *Aggregator) sum(t *topology.Topology, now time.Time, agesLast time.Duration) (totals []*adminv1.NamespaceTotal) {
	for id, of := range a.mu.namespaces {
		ns := t.NamespaceByID(id)
		if ns == nil || ns.Limits.MaxBytes == 0 {
			delete(a.mu.namespaces, id)
			continue
		}
		maps.DeleteFunc(of.vnodes, func(_ uint32, d dated[uint64]) bool { return now.Sub(d.at) > sizesLast })
		maps.DeleteFunc(of.ages, func(_ uint64, d dated[ages]) bool { return now.Sub(d.at) > agesLast })
		total := &adminv1.NamespaceTotal{NamespaceId: id}
		for _, d := range of.vnodes {
			total.Bytes += d.value
		}
		if limit := ns.Limits.MaxBytes; ns.Limits.Evict && total.Bytes > limit {
			var all ages
			for _, d := range of.ages {
				all = append(all, d.value...)
			}
			total.Cutoff = uint64(all.cutoff(total.Bytes - (limit - limit/freedParts)))
		}
		totals = append(totals, total)
	}
	return totals
}
