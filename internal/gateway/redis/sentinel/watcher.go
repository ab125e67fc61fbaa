package sentinel

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/roster"
)

const (
	// surveyInterval is how often the views are renewed.
	surveyInterval = time.Second
	// downAfter is how long a node may take to answer before it is passed over.
	downAfter = 500 * time.Millisecond
)

// Config is the configuration of a watcher. All fields are required.
type Config struct {
	// Topology returns the topology in use.
	Topology func() *topology.Topology
	Roster   *roster.Roster
	// Slow reports whether a node is much slower than most. HealthChanged returns a channel that is closed when that has changed, or a node
	// has died or come back.
	Slow          func(node uint64) bool
	HealthChanged func() <-chan struct{}
	// Announce sends an event to the subscribers of a namespace at RedisPort or SentinelPort.
	Announce func(*topology.Namespace, Port, Event)
}

// Watcher keeps the views of the namespaces that clients have asked about. It is safe for concurrent use.
type Watcher struct {
	cfg Config
	mu  struct {
		sync.Mutex
		// views and announced have the names of namespaces as keys, because a conversion changes the identifier.
		views     map[string]View
		announced map[string]bool
	}
}

// NewWatcher returns a watcher, whose views stay as they are unless it runs.
func NewWatcher(cfg Config) *Watcher {
	w := &Watcher{cfg: cfg}
	w.mu.views, w.mu.announced = map[string]View{}, map[string]bool{}
	return w
}

// View returns the view of a namespace. Only the first call for a namespace asks other nodes, and waits up to downAfter for them.
func (w *Watcher) View(ctx context.Context, t *topology.Topology, ns *topology.Namespace) View {
	w.mu.Lock()
	v, known := w.mu.views[ns.Name]
	w.mu.Unlock()
	if !known {
		// Other clients get the view, too, so it must not fail because this client leaves.
		v = w.first(ns, w.ask(context.WithoutCancel(ctx), proposers(t, ns)).view(proposers(t, ns)))
	}
	v.StandbyOf = standbyOf(ns) // a switchover must not wait for the next survey
	return v
}

// first stores the first view of a namespace unless another client has been quicker, and returns the stored view.
func (w *Watcher) first(ns *topology.Namespace, v View) View {
	w.mu.Lock()
	defer w.mu.Unlock()
	if _, known := w.mu.views[ns.Name]; !known {
		v.StandbyOf = standbyOf(ns)
		w.mu.views[ns.Name] = v
	}
	return w.mu.views[ns.Name]
}

// Watch is View for a client in Sentinel mode. From then on, the watcher also announces the changes of the namespace's view.
func (w *Watcher) Watch(ctx context.Context, t *topology.Topology, ns *topology.Namespace) View {
	w.mu.Lock()
	w.mu.announced[ns.Name] = true
	w.mu.Unlock()
	return w.View(ctx, t, ns)
}

// Run renews the views until ctx ends.
//
// All nodes survey at the same times of their clocks, so they find a hung master together. A client that gets an event from one node often
// asks another node for the master, and would otherwise be sent back to the hung one.
func (w *Watcher) Run(ctx context.Context) {
	for ctx.Err() == nil {
		healthChanged := w.cfg.HealthChanged()
		w.renew(ctx)
		next := time.Now().Truncate(surveyInterval).Add(surveyInterval)
		select {
		case <-time.After(time.Until(next)):
		case <-healthChanged:
		case <-ctx.Done():
		}
	}
}

// renew renews all views with one survey, so that a hung node delays them only once.
func (w *Watcher) renew(ctx context.Context) {
	t := w.cfg.Topology()
	namespaces := w.namespaces(t)
	if len(namespaces) == 0 {
		return
	}
	var nodes []uint64
	for _, ns := range namespaces {
		nodes = append(nodes, proposers(t, ns)...)
	}
	s := w.ask(ctx, nodes)
	if ctx.Err() != nil { // the other nodes have had no time to answer
		return
	}
	for _, ns := range namespaces {
		after := s.view(proposers(t, ns))
		after.StandbyOf = standbyOf(ns)
		if before, announced := w.replace(ns.Name, after); announced {
			w.announce(t, ns, before, after)
		}
	}
}

// namespaces returns the namespaces that have views, and forgets those that were dropped.
func (w *Watcher) namespaces(t *topology.Topology) (all []*topology.Namespace) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(w.mu.views)) {
		if ns := t.Namespace(name); ns != nil {
			all = append(all, ns)
			continue
		}
		delete(w.mu.views, name)
		delete(w.mu.announced, name)
	}
	return all
}

// replace stores a view, and returns the previous one.
func (w *Watcher) replace(namespace string, v View) (before View, announced bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	before = w.mu.views[namespace]
	if v.CutOff { // clients still use the nodes that were named last, so later events have to start from those
		answered := v.answered
		v = before
		v.CutOff, v.answered = true, answered
	}
	w.mu.views[namespace] = v
	return before, w.mu.announced[namespace]
}

func (w *Watcher) announce(t *topology.Topology, ns *topology.Namespace, before, after View) {
	for _, name := range t.Settings.MasterNames() {
		for _, p := range []Port{RedisPort, SentinelPort} {
			for _, e := range (change{before, after, name, p}).events() {
				w.cfg.Announce(ns, p, e)
			}
		}
	}
}

func (w *Watcher) ask(ctx context.Context, nodes []uint64) survey {
	ctx, cancel := context.WithTimeout(ctx, downAfter)
	defer cancel()
	answers, _ := w.cfg.Roster.Ask(ctx, &roster.Request{}, func(node uint64) bool { return slices.Contains(nodes, node) })
	return survey{self: w.cfg.Roster.Self(), ports: answers, slow: w.cfg.Slow}
}

// proposers returns the replicas of a namespace's first partition, in the order in which they become its proposer.
func proposers(t *topology.Topology, ns *topology.Namespace) []uint64 {
	if !t.Formed() {
		return nil
	}
	return topology.Convert(t.Proposers(ns, partition.HeadKey(nil)), func(s quorum.Slot) uint64 { return s.Read })
}

func standbyOf(ns *topology.Namespace) string {
	if ns.IsCopy() {
		return ns.Standby.Peer
	}
	return ""
}
