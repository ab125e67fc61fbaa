package cluster

import (
	"context"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/roster"
)

const (
	// renewInterval is how often the maps are renewed.
	renewInterval = time.Second
	// addressLifetime is how soon a node is asked for its address again. It may have restarted with another one.
	addressLifetime = 10 * time.Second
	// askTimeout is how long a node may take to tell its address.
	askTimeout = time.Second
)

// Config is the configuration of a watcher. All fields are required.
type Config struct {
	// Address is the host:port at which clients reach the cluster port of this node.
	Address string
	// Topology returns the topology in use.
	Topology func() *topology.Topology
	Roster   *roster.Roster
	// Alive and Slow are those by which the coordinator chooses proposers. HealthChanged returns a channel that is closed when one of
	// them has changed.
	Alive, Slow   func(node uint64) bool
	HealthChanged func() <-chan struct{}
	// Renewed is called after the maps have been renewed.
	Renewed func()
	Logger  *slog.Logger
}

// Watcher keeps the maps of the namespaces that clients have asked about. It is safe for concurrent use.
type Watcher struct {
	cfg Config
	// maps has a *Map for the names of namespaces, because a conversion changes the identifier. Only Run replaces one.
	maps sync.Map
	mu   struct {
		sync.Mutex
		answers map[uint64]answer
	}
}

// answer is the address that a node has told, and when.
type answer struct {
	address string
	at      time.Time
}

// NewWatcher returns a watcher, whose maps stay as they are unless it runs.
func NewWatcher(cfg Config) *Watcher {
	w := &Watcher{cfg: cfg}
	w.mu.answers = map[uint64]answer{}
	return w
}

// Map returns the map of a namespace, or nil if the namespace does not exist. Only the first call for a namespace may wait for other nodes.
func (w *Watcher) Map(ctx context.Context, namespace string) *Map {
	if m := w.Known(namespace); m != nil {
		return m
	}
	t := w.cfg.Topology()
	ns := t.Namespace(namespace)
	if ns == nil {
		return nil
	}
	s := w.survey(context.WithoutCancel(ctx), t) // other clients get the map, too, so it must not suffer if this client leaves
	m, _ := w.maps.LoadOrStore(namespace, s.next(ns, &Map{}))
	return m.(*Map)
}

// Known returns the map of a namespace, or nil if no client has asked for it.
func (w *Watcher) Known(namespace string) *Map {
	stored, _ := w.maps.Load(namespace)
	m, _ := stored.(*Map)
	return m
}

// Run renews the maps until ctx ends. All nodes do so at the same times of their clocks, which shortens the time in which they disagree.
func (w *Watcher) Run(ctx context.Context) {
	for ctx.Err() == nil {
		healthChanged := w.cfg.HealthChanged()
		w.renew(ctx)
		next := time.Now().Truncate(renewInterval).Add(renewInterval)
		select {
		case <-time.After(time.Until(next)):
		case <-healthChanged:
		case <-ctx.Done():
		}
	}
}

func (w *Watcher) renew(ctx context.Context) {
	t := w.cfg.Topology()
	surveyOnce := sync.OnceValue(func() *survey { return w.survey(ctx, t) })
	for name, stored := range w.maps.Range {
		ns, before := t.Namespace(name.(string)), stored.(*Map)
		if ns == nil {
			w.maps.Delete(name)
			continue
		}
		m := surveyOnce().next(ns, before)
		w.maps.Store(name, m)
		if !m.Since.Equal(before.Since) {
			w.cfg.Logger.Info("hash slots have moved to other masters", "namespace", ns.Name, "masters", len(m.masters()), "own_slots", m.Own.Count())
		}
	}
	w.cfg.Renewed()
}

// survey asks the live nodes whose addresses are unknown or old. A node that answers late keeps its address: only Alive decides whether a
// node is named, so that a busy node does not change the map.
func (w *Watcher) survey(ctx context.Context, t *topology.Topology) *survey {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	w.mu.Lock()
	answers := maps.Clone(w.mu.answers)
	w.mu.Unlock()
	ports, _ := w.cfg.Roster.Ask(ctx, &roster.Request{}, func(node uint64) bool {
		isDue := answers[node].address == "" || time.Since(answers[node].at) > addressLifetime
		return isDue && w.cfg.Alive(node)
	})
	s := &survey{
		topology: t, self: Node{w.cfg.Roster.Self(), w.cfg.Address}, addresses: map[uint64]string{},
		alive: w.cfg.Alive, slow: w.cfg.Slow, now: time.Now(),
	}
	for node, port := range ports {
		answers[node] = answer{port.GetClusterAddress(), s.now}
	}
	maps.DeleteFunc(answers, func(node uint64, _ answer) bool { return !w.cfg.Alive(node) })
	for node, a := range answers {
		s.addresses[node] = a.address
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.answers = answers
	return s
}
