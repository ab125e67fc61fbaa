package quota

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func TestCutoffOfManyRecords(t *testing.T) {
	const records = 500_000
	var s sampler
	for _, i := range rand.New(rand.NewPCG(1, 1)).Perm(records) {
		s.add(hlc.Timestamp(i+1), 100)
	}
	a := s.histogram()
	if got := int(a.cutoff(records * 100 / 8)); len(a) > 2*reportedBuckets || a.sum() != records*100 || got < records/8-records/30 || got > records/8+records/20 {
		t.Errorf("%d buckets have %d bytes, and an eighth ends at record %d of %d", len(a), a.sum(), got, records)
	}
}

func TestAggregator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		top := &topology.Topology{}
		top.AddNamespace(topology.Namespace{ID: 1, Name: "cache", Limits: topology.Limits{MaxBytes: 800, Evict: true}})
		a := &Aggregator{topology: func() *topology.Topology { return top }}
		report := func(node uint64, sizes *adminv1.NamespaceSizes) []*adminv1.NamespaceTotal {
			sizes.NamespaceId = 1
			time.Sleep(minInterval)
			r, _ := a.ExchangeSizes(t.Context(), &adminv1.ExchangeSizesRequest{Incarnation: node, Namespaces: []*adminv1.NamespaceSizes{sizes}})
			return r.GetNamespaces()
		}
		want := func(what string, got []*adminv1.NamespaceTotal, bytes, cutoff uint64) {
			t.Helper()
			if len(got) != 1 || got[0].GetBytes() != bytes || got[0].GetCutoff() != cutoff {
				t.Errorf("%s: %v, want %d bytes and the cutoff %d", what, got, bytes, cutoff)
			}
		}
		first := &adminv1.NamespaceSizes{Vnodes: map[uint32]uint64{0: 500}, Ages: ages{{10, 100}, {40, 400}}.proto()}
		for range completeAfter {
			if got := report(1, first); got != nil {
				t.Errorf("a total before all nodes can have reported: %v", got)
			}
		}
		want("two nodes", report(2, &adminv1.NamespaceSizes{Vnodes: map[uint32]uint64{1: 400}, Ages: ages{{20, 100}, {30, 300}}.proto()}), 900, 20)
		want("another replica takes over", report(3, &adminv1.NamespaceSizes{Vnodes: map[uint32]uint64{1: 250}}), 750, 0)
		for range sizesLast / minInterval {
			report(3, &adminv1.NamespaceSizes{Unmeasured: []uint32{1}})
		}
		want("one has stopped, and one measures", report(3, &adminv1.NamespaceSizes{Unmeasured: []uint32{1}}), 250, 0)
		top.Namespaces[0].Limits.Evict = false
		want("no eviction", report(1, &adminv1.NamespaceSizes{Vnodes: map[uint32]uint64{0: 5000}, Ages: first.Ages}), 5250, 0)
	})
}

func TestTheAggregatorRepeatsNoTotal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		top := &topology.Topology{}
		request := &adminv1.ExchangeSizesRequest{Incarnation: 1}
		for id := range uint32(100) {
			top.AddNamespace(topology.Namespace{ID: id + 1, Name: fmt.Sprint("n", id), Limits: topology.Limits{MaxBytes: 800}})
			request.Namespaces = append(request.Namespaces, &adminv1.NamespaceSizes{NamespaceId: id + 1, Vnodes: map[uint32]uint64{0: 5}})
		}
		a := &Aggregator{topology: func() *topology.Topology { return top }}
		totals := func(rounds int) (count int) {
			for range rounds {
				time.Sleep(minInterval)
				r, _ := a.ExchangeSizes(t.Context(), request)
				request = &adminv1.ExchangeSizesRequest{Incarnation: 1, Run: r.GetRun(), Version: r.GetVersion()}
				count += len(r.GetNamespaces())
			}
			return count
		}
		if got := totals(20); got != 100 {
			t.Errorf("%d totals for 100 namespaces", got)
		}
		request.Namespaces = []*adminv1.NamespaceSizes{{NamespaceId: 1, Vnodes: map[uint32]uint64{0: 5}}, {NamespaceId: 2, Vnodes: map[uint32]uint64{0: 6}}}
		if got := totals(20); got != 1 {
			t.Errorf("%d totals after one change", got)
		}
		run := request.GetRun()
		time.Sleep(time.Minute)
		totals(1)
		if request.GetRun() == run {
			t.Error("the aggregator has forgotten its reports, and does not say so")
		}
	})
}
