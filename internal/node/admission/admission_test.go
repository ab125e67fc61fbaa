package admission

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/fairshare"
	"github.com/kvasirdb/kvasir/internal/node/pace"
	"github.com/kvasirdb/kvasir/internal/node/usage"
	"github.com/kvasirdb/kvasir/internal/transport/budget"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
)

// sleeper is a Waiter that nothing wakes.
type sleeper struct {
	ctx      context.Context
	deadline time.Time
	times    slowlog.Times
}

func (s *sleeper) Context() context.Context { return s.ctx }
func (s *sleeper) Deadline() time.Time      { return s.deadline }
func (s *sleeper) Wait(until time.Time)     { time.Sleep(time.Until(until)) }
func (s *sleeper) Wake()                    {}
func (s *sleeper) WakeLater()               {}
func (s *sleeper) Times() *slowlog.Times    { return &s.times }

// node is a controller with the state that its stages look at.
type node struct {
	*Controller
	ns      *topology.Namespace
	refusal error
	stalled time.Duration
	size    uint64
	waiter  sleeper
}

func newNode() *node {
	top := &topology.Topology{Ring: make([]topology.Vnode, 1)}
	top.AddNamespace(topology.Namespace{ID: 1, Name: "app", Feed: topology.Feed{Keep: time.Hour}})
	n := &node{ns: top.Namespace("app"), waiter: sleeper{ctx: context.Background(), deadline: time.Now().Add(5 * time.Second)}}
	current, metrics := func() *topology.Topology { return top }, prometheus.NewRegistry()
	ledger := usage.New(current, metrics)
	n.Controller = New(Config{
		Topology: current, OnAdvance: func(func()) func() { return func() {} },
		Refuse: func() error { return n.refusal }, Stalled: func() time.Duration { return n.stalled }, Size: func(uint32) uint64 { return n.size },
		Refused: func(int) {}, MaxQueuedBytes: 1 << 40, Budget: budget.New(8 << 20), Window: fairshare.New(nil, metrics),
		Usage: ledger, SlowLog: slowlog.New(ledger.NoteSlow), Pacer: new(pace.Pacer), Metrics: metrics,
	})
	return n
}

// demands has a request of each kind, in the order of the columns of TestStages.
var demands = [...]Demand{
	{Kind: Get, Verb: "get", Keys: 1},
	{Kind: Put, Verb: "put", Keys: 1, Adds: true},
	{Kind: Put, Verb: "batch", Keys: 100, Adds: true, MemoryBytes: 100 * KeyBytes},
	{Kind: Scan, Verb: "scan", Keys: 1, MemoryBytes: 1 << 20},
	{Kind: Scan, Verb: "scan of a backup", Keys: 1, MemoryBytes: 1 << 20, Unmetered: true},
	{Kind: Put, Verb: "Redis program", Keys: 1, Adds: true, Throttled: true, Patient: true, NamespaceID: 1},
	{Kind: Put, Verb: "own work"},
}

// What becomes of a request, besides the reasons of errors.
const (
	passes = "passes"
	waits  = "waits, and passes"
)

func TestStages(t *testing.T) {
	const (
		limited    = kverror.ReasonRateLimited
		notReady   = kverror.ReasonNotReady
		stopping   = kverror.ReasonStopping
		overloaded = kverror.ReasonOverloaded
		tooShort   = kverror.ReasonTooShort
		replaced   = kverror.ReasonNamespaceChanged
	)
	gone := kverror.AsError(context.Canceled).Reason
	for _, stage := range []struct {
		name    string
		prepare func(*node)
		want    [len(demands)]string
	}{
		{"an idle node", func(*node) {}, [...]string{passes, passes, passes, passes, passes, passes, passes}},
		{"the throttle of a conversion", func(n *node) {
			throttle := &n.cfg.Usage.Of(1).Throttle
			throttle.Set(1, time.Hour)
			for range 100 {
				throttle.Join(1, usage.Forever)
			}
		}, [...]string{passes, limited, limited, passes, passes, passes, passes}},
		{"a hold", func(n *node) { n.ns.Cutover = topology.Held }, [...]string{notReady, notReady, notReady, notReady, notReady, notReady, notReady}},
		{"another namespace under the name", func(n *node) { n.ns.ID = 2 }, [...]string{passes, passes, passes, passes, passes, replaced, passes}},
		{"a node that does not serve", func(n *node) { n.refusal = kverror.Errorf(codes.Unavailable, stopping, "stopping") },
			[...]string{stopping, stopping, stopping, stopping, stopping, passes, stopping}},
		{"the rate limit", func(n *node) {
			n.ns.Limits.MaxRatePerNode = 1
			n.cfg.Usage.Of(1).Bucket.Reserve(time.Now(), 1, 100, time.Hour)
		}, [...]string{limited, limited, limited, limited, passes, limited, passes}},
		{"eviction that lags", func(n *node) { n.ns.Limits, n.size = topology.Limits{MaxBytes: 100, Evict: true}, 200 },
			[...]string{passes, waits, waits, passes, passes, waits, passes}},
		{"memory", func(n *node) {
			n.cfg.Budget.Open().Try(64 << 20)
			n.cfg.Budget.Open().Force(8 << 20)
		}, [...]string{passes, passes, overloaded, overloaded, overloaded, passes, passes}},
		{"a client that has gone", func(n *node) {
			ctx, cancel := context.WithCancel(context.Background())
			cancel()
			n.waiter.ctx = ctx
		}, [...]string{gone, gone, gone, gone, gone, gone, gone}},
		{"a deadline that is too near", func(n *node) { n.commits.mu.mean, n.commits.mu.evaluated = time.Minute, time.Now().Add(time.Hour) },
			[...]string{passes, tooShort, tooShort, passes, passes, tooShort, tooShort}},
		{"the limiter of requests", func(n *node) { n.load.busy.Store(2 * MaxRequests) },
			[...]string{overloaded, overloaded, overloaded, overloaded, overloaded, overloaded, overloaded}},
		{"a short overload", func(n *node) {
			n.load.busy.Store(2 * MaxRequests)
			time.AfterFunc(Patience/2, func() { n.load.busy.Store(0) })
		}, [...]string{overloaded, overloaded, overloaded, overloaded, overloaded, waits, overloaded}},
		{"a stalled store", func(n *node) {
			n.stalled = time.Second
			n.commits.busy.Store(MaxRequests)
		}, [...]string{passes, overloaded, overloaded, passes, passes, overloaded, overloaded}},
		{"the fair share", func(n *node) {
			n.cfg.Window.Note(&topology.Namespace{ID: 2})
			n.cfg.Window.Note(n.ns)
			n.cfg.Window.Enter(new(fairshare.Ticket), 1, 1<<20, nil)
		}, [...]string{waits, waits, waits, waits, waits, waits, passes}},
	} {
		for i, demand := range demands {
			synctest.Test(t, func(t *testing.T) {
				n := newNode()
				stage.prepare(n)
				held, writes := n.cfg.Budget.Use().HeldBytes, n.commits.busy.Load()
				if got := n.serve(demand); got != stage.want[i] {
					t.Errorf("%s, %s: %s, want %s", stage.name, demand.Verb, got, stage.want[i])
				}
				if !n.Quiet("app") || n.cfg.Budget.Use().HeldBytes != held || n.commits.busy.Load() != writes || n.Busy()%MaxRequests != 0 || n.limited.Load() != 0 {
					t.Errorf("%s, %s: the request still holds something", stage.name, demand.Verb)
				}
			})
		}
	}
}

// serve returns what becomes of a request.
func (n *node) serve(d Demand) string {
	d.Namespace, d.Arrived = "app", time.Now()
	ticket := Ticket{Demand: d}
	if _, err := n.Admit(&ticket, &n.waiter); err != nil {
		return kverror.AsError(err).Reason
	}
	ticket.Charge(time.Now(), nil)
	ticket.Leave()
	if time.Since(d.Arrived) > 0 {
		return waits
	}
	return passes
}

func TestOnlyClientsMakeBackgroundJobsYield(t *testing.T) {
	for _, demand := range demands {
		synctest.Test(t, func(t *testing.T) {
			n := newNode()
			for range 100 {
				n.serve(demand)
			}
			if got, want := n.cfg.Pacer.HasClients(), demand.Verb != "own work" && demand.Verb != "scan of a backup"; got != want {
				t.Errorf("%s: counts as a client: %v", demand.Verb, got)
			}
		})
	}
}

func TestAdmissionAllocatesNothing(t *testing.T) {
	n, ticket := newNode(), new(Ticket)
	n.waiter.deadline = time.Now().Add(time.Hour)
	allocations := testing.AllocsPerRun(100, func() {
		*ticket = Ticket{Demand: Demand{Kind: Put, Namespace: "app", Keys: 1, Arrived: time.Now()}}
		if _, err := n.Admit(ticket, &n.waiter); err != nil {
			t.Fatal(err)
		}
		ticket.Charge(ticket.Arrived, nil)
		ticket.Leave()
	})
	if allocations > 0 {
		t.Errorf("a put makes %v allocations", allocations)
	}
}
