package fairshare

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/background"
)

var quiet, busy = &topology.Namespace{ID: 1}, &topology.Namespace{ID: 2}

func TestActiveOnlyBesideOthers(t *testing.T) {
	w := New(nil, prometheus.NewRegistry())
	w.Note(busy)
	if w.Note(&topology.Namespace{ID: 3, Name: topology.LinksNamespace}); w.Active() {
		t.Error("one namespace has to pass the window")
	}
	if w.Note(quiet); !w.Shared() {
		t.Error("two namespaces do not share the node")
	}
	for range sharedSeconds {
		w.Tick()
	}
	if w.Active() {
		t.Error("the window stays in use")
	}
	// If the node passed on what it was told, two nodes would keep each other's windows in use for ever.
	if w.Observe(Sample{Shared: true, Sent: time.Now()}); !w.Active() || w.Shared() {
		t.Errorf("after the word of a replica: active %t, shared %t", w.Active(), w.Shared())
	}
}

func TestFirstRequestsThatArriveTogetherAreNoNeighbours(t *testing.T) {
	windows := make([]Window, 100_000)
	var next atomic.Int64 // takes both threads to the same window
	var threads sync.WaitGroup
	for range 2 {
		threads.Go(func() {
			for i := next.Add(1) / 2; i < int64(len(windows)); i = next.Add(1) / 2 {
				windows[i].Note(busy)
			}
		})
	}
	threads.Wait()
	for i := range windows {
		if windows[i].Shared() {
			t.Fatalf("one namespace shares window %d with itself", i)
		}
	}
}

// model is a replica at some distance that serves one call after the other.
type model struct {
	*Window
	distance, perCost time.Duration
	mu                sync.Mutex
	freeAt            time.Time
}

func (m *model) request(ns *topology.Namespace, cost int64) {
	ticket := &Ticket{}
	if m.Note(ns); m.Active() {
		m.Acquire(ticket, ns.ID, cost, nil)
	}
	sent := time.Now()
	m.mu.Lock()
	m.freeAt = sent.Add(max(m.freeAt.Sub(sent), 0) + time.Duration(cost)*m.perCost)
	done := m.freeAt.Add(m.distance)
	m.mu.Unlock()
	time.Sleep(time.Until(done))
	m.Observe(Sample{Write: true, Bytes: int(cost-1) * costBytes, Sent: sent})
	m.Release(ticket, time.Since(sent))
}

// The times are virtual.
func TestQueuesStayShortAndTheReplicaBusy(t *testing.T) {
	for name, c := range map[string]struct {
		distance time.Duration
		threads  int
		cost     int64
	}{
		"many small requests": {200 * time.Microsecond, 1000, 1},
		"large requests":      {200 * time.Microsecond, 32, 120},
		"far away":            {50 * time.Millisecond, 4000, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tasks := background.NewTasks()
				m := &model{Window: New(tasks, prometheus.NewRegistry()), distance: c.distance, perCost: 100 * time.Microsecond}
				for range 200 {
					m.request(busy, c.cost)
					m.request(quiet, 1)
				}
				var stop atomic.Bool
				var served atomic.Int64
				var threads sync.WaitGroup
				for range c.threads {
					threads.Go(func() {
						for ; !stop.Load(); served.Add(c.cost) {
							m.request(busy, c.cost)
						}
					})
				}
				time.Sleep(2 * time.Second)
				began, before, longest := time.Now(), served.Load(), time.Duration(0)
				for range 50 {
					sent := time.Now()
					m.request(quiet, 1)
					longest = max(longest, time.Since(sent)-c.distance)
					time.Sleep(20 * time.Millisecond)
				}
				use := float64(served.Load()-before) * float64(m.perCost) / float64(time.Since(began))
				stop.Store(true)
				threads.Wait()
				time.Sleep(time.Second) // for pauses
				if unbounded := time.Duration(int64(c.threads)*c.cost) * m.perCost; longest > unbounded/5 || use < 0.8 {
					t.Errorf("a quiet request waits up to %s, against %s without the window, and the other namespace uses %.2f of the replica", longest, unbounded, use)
				}
				m.Tick()
				lent := tasks.Running()
				for range lendSeconds {
					m.Tick()
				}
				if lent != 1 || tasks.Running() != 0 {
					t.Errorf("%d processors are lent under load, and %d afterwards", lent, tasks.Running())
				}
			})
		})
	}
}

func TestOneSlowReplicaDoesNotCount(t *testing.T) {
	byNode := map[uint64]delays{1: {10 * time.Millisecond, 10}, 2: {20 * time.Millisecond, 10}, 3: {10 * time.Second, 10}}
	if got := medianDelay(byNode, 30); got != 2*time.Millisecond {
		t.Errorf("the delay is %s", got)
	}
}

// The times are virtual.
func TestRoomLingersUntilTheWorkEndsOrItsTimeIsOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := New(nil, prometheus.NewRegistry())
		linger := func(cost int64) (ended func()) {
			ticket := &Ticket{}
			w.Acquire(ticket, busy.ID, cost, nil)
			defer w.Leave(ticket)
			return w.Linger(ticket, time.Now(), time.Now().Add(time.Second))
		}
		want := func(when string, cost int64) {
			t.Helper()
			if held, _ := w.Held(busy.ID); held != cost {
				t.Errorf("%s, the namespace holds %d, want %d", when, held, cost)
			}
		}
		quick, late := linger(1), linger(2)
		want("after the answers", 3)
		quick()
		want("after the work of one", 2)
		time.Sleep(2 * time.Second)
		want("after the time of the other", 0)
		late()
		want("after its work", 0)
	})
}

func TestALongPauseLeavesSmallRequestsLessRoom(t *testing.T) {
	w := New(nil, prometheus.NewRegistry())
	admitted := func() (n int) {
		tickets := make([]Ticket, firstCapacity)
		for i := range tickets {
			if w.Enter(&tickets[i], busy.ID, 1, func() {}) {
				n++
			}
		}
		for i := range tickets {
			w.Leave(&tickets[i])
		}
		return n
	}
	w.control.resize(minCapacity)
	if w.control.adjust(2 * pauseDelay); admitted() != minCapacity {
		t.Errorf("%d requests are admitted after one slow period", admitted())
	}
	for range maxPause / pauseUp {
		w.control.adjust(2 * pauseDelay)
	}
	if n := admitted(); n != minCapacity/4 || w.control.room() != minCapacity/4 {
		t.Errorf("%d requests are admitted during a pause, and the gauge says %d", n, w.control.room())
	}
	for range maxPause / pauseDown {
		w.control.adjust(targetDelay)
	}
	if n := admitted(); n != minCapacity {
		t.Errorf("%d requests are admitted after the pause", n)
	}
}
