// Package topocache is a node's cache of the cluster's metadata, the topology. It follows the orchestrators, asks other nodes for newer
// epochs, writes the topology to disk, and keeps the seal that fences off the old orchestrators after a recovery.
package topocache

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/topowatch"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

const metaTopology = "topology"

// LoadTopology returns the topology that the node keeps on disk, or an empty one.
func LoadTopology(s *storage.Store) (*topology.Topology, error) {
	b, err := s.Meta(metaTopology)
	if errors.Is(err, storage.ErrNotFound) {
		return &topology.Topology{}, nil
	}
	if err != nil {
		return nil, err
	}
	var pb topologyv1.Topology
	if err := proto.Unmarshal(b, &pb); err != nil {
		return nil, fmt.Errorf("%w: topology on disk: %w", storage.ErrCorrupt, err)
	}
	t, err := topology.FromProto(&pb)
	if err != nil {
		return nil, fmt.Errorf("%w: topology on disk: %w", storage.ErrCorrupt, err)
	}
	return t, nil
}

// Cache keeps the topology of the node up to date: in the fence, on disk, and for the clients and nodes
// that watch it here.
type Cache struct {
	store     *storage.Store
	fence     *replica.Fence
	watcher   topowatch.Watcher
	logger    *slog.Logger
	clusterID string
	// seeds are the configured orchestrators.
	seeds []string
	// written is the size of the last topology that was written to disk, and writeLimiter limits how often that
	// happens. Only Persist uses them.
	written      int
	writeLimiter *rate.Limiter
	// ignoredSum is a checksum that differs only because its sender has a newer version. Only Run uses it.
	ignoredSum uint64
	// Adopted is called after each new topology came into use, by one goroutine at a time. Prepare is called
	// before a topology is written to disk, and Cleanup after it. If the node crashes in between, it starts
	// with the older topology, which may still need what Cleanup deletes.
	Adopted          func(*topology.Topology)
	Prepare, Cleanup func(*topology.Topology) error
	// Seal is the last recovery that the node was sealed for, or nil.
	Seal atomic.Pointer[adminv1.Seal]
	// hashed is the last result of hashOf, since each probe of the node asks for it.
	hashed atomic.Pointer[hashedSettings]
	// WrongEpoch is the epoch for which the node has another topology than the cluster agreed on, or 0.
	WrongEpoch atomic.Uint64
	// persisted is the epoch on disk, and Problem is why the disk does not get newer ones, or nil.
	persisted atomic.Uint64
	Problem   atomic.Pointer[string]
	Contact   contact
	// Recent holds the last topologies, to compute what differs from the one that a watcher has.
	Recent topology.Recent
	// adopting and searching are semaphores: one topology is adopted at a time, and at most maxSearches requests
	// ask other processes for a newer one.
	adopting, searching chan struct{}
	mu                  struct {
		sync.Mutex
		// changed is closed and replaced when there is something new for watchers.
		changed chan struct{}
		// health is what an orchestrator last reported, or nil while none is connected.
		health map[uint64]*topologyv1.NodeHealth
		// idleUntil is the time before which asking for a newer topology makes no sense.
		idleUntil time.Time
	}
}

// New returns a cache that begins with the topology of fence. The caller sets Adopted, Prepare and Cleanup.
func New(store *storage.Store, fence *replica.Fence, seal *adminv1.Seal, dial rpc.Transport, clusterID string, seeds []string, logger *slog.Logger) *Cache {
	t := &Cache{
		store: store, fence: fence, clusterID: clusterID, seeds: seeds, logger: logger,
		adopting: make(chan struct{}, 1), searching: make(chan struct{}, maxSearches), writeLimiter: rate.NewLimiter(persistBytes, 2*persistBytes),
	}
	t.watcher = topowatch.Watcher{Transport: dial, ClusterID: clusterID, Refetched: t.refetched}
	t.mu.changed = make(chan struct{})
	t.Contact.lastMessage.Store(time.Now().UnixNano())
	t.Seal.Store(seal)
	t.Recent.Add(fence.Topology())
	return t
}

// Current returns the topology in use.
func (t *Cache) Current() *topology.Topology { return t.fence.Topology() }

// Adopt uses a topology if it is newer. It is written to disk after that. Until it is there, the node does
// not report it as applied. So after a crash the node may start with an older topology, as if it had never
// received this one.
func (t *Cache) Adopt(next *topology.Topology) error {
	if next.Epoch <= t.Current().Epoch {
		return nil
	}
	if next.Partial {
		return errors.New("refusing a topology that lacks what only nodes may know: the sender takes this node for a user")
	}
	if next.ClusterID != t.clusterID {
		return fmt.Errorf("refusing a topology of cluster %s: this node belongs to cluster %s", next.ClusterID, t.clusterID)
	}
	t.adopting <- struct{}{}
	defer func() { <-t.adopting }()
	if err := t.Admits(next); err != nil {
		return err
	}
	if t.fence.Advance(next) {
		t.Recent.Add(next)
		t.logger.Info("topology adopted", "epoch", topology.EpochString(next.Epoch), "nodes", len(next.Nodes), "namespaces", len(next.Namespaces))
		t.signal()
		t.Adopted(next)
	}
	return nil
}

const (
	// persistRetry is the pause after a topology could not be written to disk.
	persistRetry = time.Second
	// persistBytes is how many bytes of topologies are written to disk in a second. With thousands of namespaces
	// a topology has a megabyte. If many follow each other closely, writing the last one is enough.
	persistBytes = 8 << 20
)

// Persist writes the topology in use to disk whenever it has changed, until ctx ends. It may leave some out.
func (t *Cache) Persist(ctx context.Context) {
	for ctx.Err() == nil {
		changed := t.Changed()
		var retry <-chan time.Time
		if now := t.Current(); now.Epoch != t.persisted.Load() {
			err := t.Write(now)
			if err == nil {
				t.Problem.Store(nil)
				t.writeLimiter.WaitN(ctx, min(t.written, 2*persistBytes)) // fails when ctx ends
				continue
			}
			why := fmt.Sprintf("delays changes of the ring because it cannot write epoch %s to disk: %s", topology.EpochString(now.Epoch), err)
			t.Problem.Store(&why)
			t.logger.Error("this node " + why)
			retry = time.After(persistRetry)
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-retry:
		}
	}
}

// Write writes a topology to disk, with everything that follows from it.
func (t *Cache) Write(now *topology.Topology) error {
	b, err := now.Marshal()
	if err != nil {
		return err
	}
	t.written = len(b)
	if err := t.Prepare(now); err != nil {
		return err
	}
	if err := t.store.SetMeta(metaTopology, b); err != nil {
		return err
	}
	if err := t.Cleanup(now); err != nil {
		return err
	}
	t.persisted.Store(now.Epoch)
	return nil
}

// Applied returns the newest epoch that the node has applied: it is on disk with everything that follows from
// it, and no request runs under an older one.
func (t *Cache) Applied() uint64 { return min(t.persisted.Load(), t.fence.Drained()) }

// signal wakes watchers because there is something new.
func (t *Cache) signal() {
	t.mu.Lock()
	defer t.mu.Unlock()
	close(t.mu.changed)
	t.mu.changed = make(chan struct{})
}

// Changed returns a channel that is closed when the topology or the health of a node changes.
func (t *Cache) Changed() <-chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.changed
}

// Observed returns what an orchestrator reports about a node's health, or nil.
func (t *Cache) Observed(incarnation uint64) *topologyv1.NodeHealth {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.health[incarnation]
}

// setHealth stores what an orchestrator reports, and wakes watchers if it has changed.
func (t *Cache) setHealth(health map[uint64]*topologyv1.NodeHealth) {
	t.mu.Lock()
	same := maps.EqualFunc(t.mu.health, health, func(a, b *topologyv1.NodeHealth) bool { return proto.Equal(a, b) })
	t.mu.health = health
	t.mu.Unlock()
	if !same {
		t.signal()
	}
}

// Orchestrators returns the addresses of all known orchestrators.
func (t *Cache) Orchestrators() []string {
	return orchestrators(slices.Concat(t.seeds, t.Seal.Load().GetOrchestrators()), t.Current())
}

// Run watches the topology at one orchestrator after the other until ctx ends.
func (t *Cache) Run(ctx context.Context) {
	t.watcher.Run(ctx, t.Orchestrators, t.Current, t.handleUpdate, func(orchestrator string, err error) {
		t.setHealth(nil)
		if ctx.Err() == nil {
			t.logger.Debug("topology watch ended", "orchestrator", orchestrator, "reason", err)
		}
	})
}

// handleUpdate adopts what an orchestrator has sent.
func (t *Cache) handleUpdate(ctx context.Context, u topowatch.Update) error {
	t.Contact.lastMessage.Store(time.Now().UnixNano())
	t.setHealth(u.Health)
	if err := t.Adopt(u.Topology); err != nil {
		return err
	}
	return t.check(ctx, u.From, u.Check)
}

// check compares the topology in use with the one that the cluster agreed on for the same epoch.
// Orchestrators send a checksum for that while they have nothing newer.
//
// The two can differ if somebody changed the data on disk and no orchestrator answered when the node started.
// The wrong topology then stays in use until the next epoch. It cannot be replaced earlier, because requests
// run under it, and other nodes could not tell two topologies of one epoch apart. The orchestrators soon make
// a new epoch: see SettingsHash.
func (t *Cache) check(ctx context.Context, address string, d *topologyv1.TopologyDelta) error {
	cur := t.Current()
	if !cur.Contradicts(d) || t.WrongEpoch.Load() == cur.Epoch || t.ignoredSum == d.GetSum() {
		return nil
	}
	full, err := t.fetch(ctx, address, &topology.Topology{})
	if err != nil {
		return err
	}
	switch {
	case full.Epoch != cur.Epoch:
		return t.Adopt(full)
	case !full.Contradicts(cur.Check()):
		t.ignoredSum = d.GetSum() // the checksum is of what this software does not know
		return nil
	}
	t.WrongEpoch.Store(cur.Epoch)
	t.logger.Warn("the topology on this node's disk differs from the one that the cluster agreed on: the next epoch replaces it",
		"epoch", topology.EpochString(cur.Epoch), "settings", topology.DescribeChanges(topology.DiffSettings(cur.Settings, full.Settings)))
	return nil
}

// SettingsHash returns the hash of the settings in use. If the topology of this epoch is wrong, it returns a
// hash that no settings have. The orchestrators notice this and make a new epoch.
func (t *Cache) SettingsHash() uint64 {
	cur := t.Current()
	hash := t.hashOf(cur)
	if cur.Epoch != 0 && t.WrongEpoch.Load() == cur.Epoch {
		return ^(hash + cur.Epoch) // another one every time
	}
	return hash
}

// hashedSettings is the hash of a topology's settings.
type hashedSettings struct {
	of   *topology.Topology
	hash uint64
}

func (t *Cache) hashOf(cur *topology.Topology) uint64 {
	if h := t.hashed.Load(); h != nil && h.of == cur {
		return h.hash
	}
	h := &hashedSettings{cur, cur.Settings.Hash()}
	t.hashed.Store(h)
	return h.hash
}

// refreshPause is the least time between two searches for a topology that no process had.
const refreshPause = 300 * time.Millisecond

// maxSearches bounds how many requests search for a newer topology at once. The result of one helps all.
const maxSearches = 4

// Refresh returns when the node has the topology of an epoch or a newer one. It asks the given addresses
// first, then orchestrators and the other nodes.
func (t *Cache) Refresh(ctx context.Context, epoch uint64, first ...string) error {
	for {
		changed := t.Changed()
		if t.Current().Epoch >= epoch {
			return nil
		}
		select {
		case t.searching <- struct{}{}:
			defer func() { <-t.searching }()
			return t.search(ctx, epoch, first)
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// search asks one process after the other for a topology: see Refresh.
func (t *Cache) search(ctx context.Context, epoch uint64, first []string) error {
	t.mu.Lock()
	idle := len(first) == 0 && time.Now().Before(t.mu.idleUntil)
	t.mu.Unlock()
	addresses := first
	if !idle {
		addresses = append(slices.Clone(first), t.Orchestrators()...)
		for _, n := range t.Current().Nodes {
			addresses = append(addresses, n.Address)
		}
	}
	// The topology may also come through the watch, and sooner.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	arrived := make(chan struct{})
	go func() {
		defer close(arrived)
		for ctx.Err() == nil {
			changed := t.Changed()
			if t.Current().Epoch >= epoch {
				cancel()
				return
			}
			chans.Await(ctx, changed)
		}
	}()
	last := errors.New("no peer or orchestrator has it")
	for _, a := range addresses {
		next, err := t.fetch(ctx, a, t.Current())
		if err == nil {
			err = t.Adopt(next)
		}
		if err != nil && ctx.Err() == nil {
			last = err
		}
		if t.Current().Epoch >= epoch || ctx.Err() != nil {
			break
		}
	}
	cancel()
	<-arrived
	if t.Current().Epoch >= epoch {
		return nil
	}
	t.mu.Lock()
	t.mu.idleUntil = time.Now().Add(refreshPause)
	t.mu.Unlock()
	return last
}

// fetch is Watcher.Fetch with a time limit.
func (t *Cache) fetch(ctx context.Context, address string, known *topology.Topology) (*topology.Topology, error) {
	ctx, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
	defer cancel()
	return t.watcher.Fetch(ctx, address, known)
}

// AdoptFrom adopts the topology of the node at an address if it is newer, unless this node must not follow it. cc is a
// connection to that node. Errors are those of asking it.
func (t *Cache) AdoptFrom(ctx context.Context, cc *grpc.ClientConn, address string) error {
	next, err := t.watcher.FetchOver(ctx, cc, address, t.Current())
	if err != nil {
		return err
	}
	if err := t.Adopt(next); err != nil {
		t.logger.Debug("the topology of another node is not adopted", "server", address, "reason", err)
	}
	return nil
}

// refetched logs that a change did not fit the topology of this node.
func (t *Cache) refetched(address string, known, full *topology.Topology) {
	t.logger.Warn("a change did not fit the topology of this node: the whole topology was fetched",
		"server", address, "epoch", topology.EpochString(full.Epoch), "settings", topology.DescribeChanges(topology.DiffSettings(known.Settings, full.Settings)))
}

// orchestrators returns the addresses of all known orchestrators, each once. The configured ones come last: they may have been
// replaced, and a request would use up its time with machines that no longer exist.
func orchestrators(seeds []string, t *topology.Topology) (out []string) {
	known := topology.Convert(t.Orchestrators, func(o topology.Orchestrator) string { return o.Address })
	for _, address := range slices.Concat(known, seeds) {
		if !slices.Contains(out, address) {
			out = append(out, address)
		}
	}
	return out
}

// contact logs since when a node has heard from no orchestrator. Until then it knows all changes of users and
// rights.
type contact struct {
	// lastMessage is when an orchestrator last sent something, in nanoseconds since 1970.
	lastMessage atomic.Int64
	// lost is set once the log says that contact is lost. Only Notice uses it.
	lost bool
}

// silenceTimeout is how long the orchestrators may be silent before the log says so. They send something every 2 s.
const silenceTimeout = 10 * time.Second

// LogChanges logs that contact is lost, and that it is back.
func (c *contact) LogChanges(now time.Time, logger *slog.Logger) {
	heard := time.Unix(0, c.lastMessage.Load())
	switch silent := now.Sub(heard) >= silenceTimeout; {
	case silent && !c.lost:
		logger.Warn("no orchestrator answers: this node continues with the permissions that it last knew", "since", heard.UTC().Format(time.RFC3339))
	case !silent && c.lost:
		logger.Info("orchestrators can be reached again: this node knows the current permissions")
	default:
		return
	}
	c.lost = !c.lost
}
