package usage

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
)

func TestBucket(t *testing.T) {
	var b Bucket
	now := time.Now()
	for i, step := range []struct {
		after       time.Duration
		rate        uint64
		cost        int64
		wait        time.Duration
		ok          bool
		description string
	}{
		{0, 100, 100, 0, true, "the burst"},
		{0, 100, 150, 0, true, "more than the bucket holds"},
		{0, 100, 1, 1500 * time.Millisecond, false, "too far in debt"},
		{time.Second, 100, 1, 500 * time.Millisecond, true, "a refusal costs nothing"},
		{0, 1000, 1, 0, true, "a new limit"},
	} {
		now = now.Add(step.after)
		if wait, ok := b.Reserve(now, step.rate, step.cost, time.Second); wait != step.wait || ok != step.ok {
			t.Errorf("step %d, %s: %s, %t; want %s, %t", i, step.description, wait, ok, step.wait, step.ok)
		}
	}
}

func namespaces(n int) *topology.Topology {
	t := &topology.Topology{}
	for i := range uint32(n) {
		t.Namespaces = append(t.Namespaces, topology.Namespace{ID: i + 1, Name: fmt.Sprint("n", i+1)})
	}
	return t
}

func TestRecent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(func() *topology.Topology { return namespaces(1) }, prometheus.NewRegistry())
		run := func(seconds int, gets int64) {
			for range seconds {
				l.Of(1).Add(Gets, gets)
				time.Sleep(time.Second)
				l.Tick()
			}
		}
		run(100, 5)
		run(20, 50)
		if got := l.Recent(); len(got) != 1 || got[0].GetGetsPerSecond() != 50 || got[0].GetRequests() != 20*50+38*5 {
			t.Errorf("under load: %v", got)
		}
		if run(64, 0); len(l.Recent()) != 0 {
			t.Errorf("a minute later: %v", l.Recent())
		}
	})
}

// Series are few, have all requests, and never fall.
func TestSeriesOfManyNamespaces(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		top := namespaces(10_000)
		top.Namespaces[9999].Limits.MaxRatePerNode = 1
		l := New(func() *topology.Topology { return top }, prometheus.NewRegistry())
		for _, ns := range top.Namespaces {
			l.Of(ns.ID).Add(Puts, 1)
		}
		first := l.byLabel()
		if len(first) != maxNamed+2 || first["n10000"][Puts] != 1 || first[others][Puts] != 10_000-maxNamed-1 {
			t.Errorf("%d labels; the limited namespace has %v, and the others %v", len(first), first["n10000"], first[others])
		}
		top = namespaces(200)
		top.Namespaces[199].Limits.MaxRatePerNode = 1
		time.Sleep(time.Minute)
		l.Tick()
		if then := l.byLabel(); then[others] != first[others] || then["n200"][Puts] != 0 || len(then) != maxNamed+2 {
			t.Errorf("after most were dropped: %d labels, and the others have %v", len(then), then[others])
		}
	})
}

func TestASlowBatchIsOneOfFewRequests(t *testing.T) {
	l := New(func() *topology.Topology { return namespaces(1) }, prometheus.NewRegistry())
	l.Of(1).Add(Puts, 4*200)
	l.NoteSlow(&slowlog.Entry{Namespace: 1, Keys: 200})
	if use := l.Recent()[0]; use.GetSlow() != 1 || use.GetRequests() != 4 {
		t.Errorf("%d of %d requests are slow, want 1 of 4", use.GetSlow(), use.GetRequests())
	}
}
