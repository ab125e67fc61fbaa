package quota

import (
	"context"
	"maps"
	"math/rand/v2"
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
		// run identifies the time since then, and version counts the changes of totals within it.
		run, version uint64
	}
}

// reports are those of a namespace. A vnode has one size, from any node, so none is counted twice while its replicas change.
type reports struct {
	vnodes map[uint32]dated[uint64]
	ages   map[uint64]dated[ages]
	// total is their sum, which got its value at version.
	total   *adminv1.NamespaceTotal
	version uint64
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
		m.namespaces, m.since, m.run = map[uint32]*reports{}, now, rand.Uint64()|1
	}
	m.last = now
	for _, sizes := range r.GetNamespaces() {
		of := m.namespaces[sizes.GetNamespaceId()]
		if of == nil {
			of = &reports{vnodes: map[uint32]dated[uint64]{}, ages: map[uint64]dated[ages]{}}
			m.namespaces[sizes.GetNamespaceId()] = of
		}
		for vnode, bytes := range sizes.GetVnodes() {
			of.vnodes[vnode] = dated[uint64]{bytes, now}
		}
		for _, vnode := range sizes.GetUnmeasured() {
			of.vnodes[vnode] = dated[uint64]{of.vnodes[vnode].value, now}
		}
		delete(of.ages, r.GetIncarnation())
		if len(sizes.GetAges()) > 0 {
			of.ages[r.GetIncarnation()] = dated[ages]{agesOf(sizes.GetAges()), now}
		}
		a.sum(t, sizes.GetNamespaceId(), now)
	}
	response := &adminv1.ExchangeSizesResponse{Run: m.run}
	if now.Sub(m.since) < complete {
		return response, nil
	}
	known := uint64(0)
	if r.GetRun() == m.run {
		known = r.GetVersion()
	}
	response.Version = m.version
	if known == m.version {
		return response, nil
	}
	for id, of := range m.namespaces {
		if !hasLimit(t, id) {
			delete(m.namespaces, id)
		} else if of.version > known {
			response.Namespaces = append(response.Namespaces, of.total)
		}
	}
	return response, nil
}

func hasLimit(t *topology.Topology, namespace uint32) bool {
	ns := t.NamespaceByID(namespace)
	return ns != nil && ns.Limits.MaxBytes > 0
}

// sum computes the total of a namespace. A cutoff is good for one pass, so a total with a cutoff always counts as changed.
// REQUIRES: a.mu is held.
func (a *Aggregator) sum(t *topology.Topology, id uint32, now time.Time) {
	if !hasLimit(t, id) {
		delete(a.mu.namespaces, id)
		return
	}
	of, limits := a.mu.namespaces[id], t.NamespaceByID(id).Limits
	maps.DeleteFunc(of.vnodes, func(_ uint32, d dated[uint64]) bool { return now.Sub(d.at) > sizesLast })
	maps.DeleteFunc(of.ages, func(_ uint64, d dated[ages]) bool { return now.Sub(d.at) > completeAfter*intervalOf(t) })
	total := &adminv1.NamespaceTotal{NamespaceId: id}
	for _, d := range of.vnodes {
		total.Bytes += d.value
	}
	if limits.Evict && total.Bytes > limits.MaxBytes {
		var all ages
		for _, d := range of.ages {
			all = append(all, d.value...)
		}
		total.Cutoff = uint64(all.cutoff(total.Bytes - (limits.MaxBytes - limits.MaxBytes/freedParts)))
	}
	if of.total == nil || of.total.GetBytes() != total.GetBytes() || total.GetCutoff() != 0 {
		a.mu.version++
		of.version = a.mu.version
	}
	of.total = total
}
