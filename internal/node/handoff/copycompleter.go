package handoff

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
)

// CopyCompleterConfig is the configuration of a CopyCompleter. All fields are required.
type CopyCompleterConfig struct {
	Filler *Filler
	// Leased reports whether a copy in sync has a valid lease.
	Leased func(t *topology.Topology, c topology.Copy) bool
	// FlushHeads returns when the replicas have stored the rows that the heads of partitions carry. Reports read only stored rows.
	FlushHeads func(ctx context.Context, ns *topology.Namespace, vnode uint32) error
	// Clock returns the time since some moment, by a monotonic clock.
	Clock func() time.Duration
}

// behindInterval is the pause between two comparisons of a copy that no write waits for.
const behindInterval = 10 * time.Second

// CopyCompleter completes a reporting node's copies: they need all writes that were acknowledged before writes began to wait
// for them. It compares each copy with so many of the vnode's slots that one of them has every such write.
//
// This works because of the barrier (package topology, copySteps): the slots have ended all requests of the epochs in
// which no write waited for the copy. So such a write can no longer be acknowledged by enough of them, and one of them
// has every write that was acknowledged before.
type CopyCompleter struct {
	cfg CopyCompleterConfig
	mu  struct {
		sync.Mutex
		copies map[storage.Place]*copyProgress
	}
}

// copyProgress is the state of a copy.
type copyProgress struct {
	since    uint64 // topology.Copy.Since
	joined   bool
	waitsFor string
	// completeAt is the latest time such that the copy has all writes acknowledged until then. complete is set if
	// there is one.
	completeAt time.Duration
	complete   bool
	compared   time.Time
}

// NewCopyCompleter returns a copy completer. Run does the work.
func NewCopyCompleter(cfg CopyCompleterConfig) *CopyCompleter {
	cc := &CopyCompleter{cfg: cfg}
	cc.mu.copies = map[storage.Place]*copyProgress{}
	return cc
}

// Run completes copies until ctx ends.
func (cc *CopyCompleter) Run(ctx context.Context) error {
	f := cc.cfg.Filler
	tick := time.NewTicker(f.cfg.Interval)
	defer tick.Stop()
	for {
		changed := f.cfg.Changed()
		t := f.cfg.Fence.Topology()
		if jobs := cc.jobs(t); len(jobs) > 0 {
			f.askApplied(ctx, t, jobs)
			each(jobs, func(jb job) { cc.compare(ctx, t, jb) })
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-tick.C:
		}
	}
}

// jobs returns the copies to compare, those that writes wait for first. It also notes the time for copies in sync.
func (cc *CopyCompleter) jobs(t *topology.Topology) (jobs []job) {
	self, now := cc.cfg.Filler.cfg.Self, cc.cfg.Clock()
	var later []job
	cc.mu.Lock()
	defer cc.mu.Unlock()
	has := map[storage.Place]bool{}
	for v := range t.Ring {
		for _, c := range t.Ring[v].Copies {
			if c.Node != self {
				continue
			}
			place := storage.Place{Namespace: c.Namespace, Vnode: uint32(v)}
			has[place] = true
			p := cc.mu.copies[place]
			if p == nil {
				p = &copyProgress{}
				cc.mu.copies[place] = p
			}
			if p.since != c.Since {
				p.since, p.joined, p.waitsFor, p.compared = c.Since, false, "", time.Time{}
			}
			jb := job{assignment{Vnode: uint32(v), Namespace: c.Namespace, Epoch: c.Since}, -1, false}
			switch {
			case c.State == topology.Filling:
				p.complete = false
			case c.State == topology.InSync && cc.cfg.Leased(t, c):
				p.completeAt, p.complete = now, true
			case c.State == topology.Joining && !p.joined:
				jobs = append(jobs, jb)
			case c.State == topology.Behind && time.Since(p.compared) >= behindInterval:
				later = append(later, jb)
			}
		}
	}
	maps.DeleteFunc(cc.mu.copies, func(p storage.Place, _ *copyProgress) bool { return !has[p] })
	return append(jobs, later...)
}

// compare completes a copy, and notes the time.
func (cc *CopyCompleter) compare(ctx context.Context, t *topology.Topology, jb job) {
	if cc.cfg.Filler.cfg.Fence.Topology() != t {
		return // it may be another job now
	}
	began := cc.cfg.Clock()
	err := cc.converge(ctx, t, jb)
	cc.mu.Lock()
	defer cc.mu.Unlock()
	p := cc.mu.copies[jb.place()]
	if p == nil || p.since != jb.Epoch {
		return
	}
	p.compared, p.waitsFor = time.Now(), ""
	if err != nil {
		p.waitsFor = err.Error()
		return
	}
	p.joined, p.completeAt, p.complete = true, max(p.completeAt, began), true
}

// converge compares a copy with all slots that are available. They must be enough to include one of every write.
func (cc *CopyCompleter) converge(ctx context.Context, t *topology.Topology, jb job) error {
	f, ns := cc.cfg.Filler, t.NamespaceByID(jb.Namespace)
	epoch := max(t.Ring[jb.Vnode].ChangedEpoch, ns.ChangedEpoch)
	met, left, lost := 0, 0, false
	var missing []string
	for i, s := range t.Slots(jb.Vnode, ns.N) {
		lost = lost || t.Lost(t.Ring[jb.Vnode].Slots[i].Node) || t.Lost(s.Read)
		if s.Read == 0 || t.Lost(s.Read) {
			continue
		}
		left++
		err := f.checkSource(t, s.Read, epoch)
		if err == nil && ns.HasHeads() {
			err = cc.cfg.FlushHeads(ctx, ns, jb.Vnode)
		}
		if err == nil && !mutant.On("join-unchecked") {
			err = f.cfg.Verify(ctx, t, jb.place(), s.Read)
		}
		if err != nil {
			missing = append(missing, err.Error())
			continue
		}
		met++
	}
	need := ns.N - ns.LeastWrites() + 1
	if ns.Conditional {
		need = quorum.Majority.Need(ns.N) // the copy must have nothing that is not decided
	}
	if lost { // then all others are enough
		need = min(need, left)
	}
	if met < need {
		return fmt.Errorf("the copy was compared with %d voting replicas of vnode %d, and namespace %s needs %d: %s", met, jb.Vnode, ns.Name, need, strings.Join(missing, ", "))
	}
	return nil
}

// CopyProgress is the state of a reporting node's copy of a vnode.
type CopyProgress struct {
	storage.Place
	// Since is topology.Copy.Since.
	Since  uint64
	Joined bool
	// Behind is how old the latest time is until which the copy has all acknowledged writes. Known is set if there is
	// one.
	Behind   time.Duration
	Known    bool
	WaitsFor string
}

// Progress returns the state of all copies, in order of namespace and vnode.
func (cc *CopyCompleter) Progress() []CopyProgress {
	cc.mu.Lock()
	defer cc.mu.Unlock()
	now := cc.cfg.Clock()
	out := make([]CopyProgress, 0, len(cc.mu.copies))
	for place, p := range cc.mu.copies {
		out = append(out, CopyProgress{place, p.since, p.joined, now - p.completeAt, p.complete, p.waitsFor})
	}
	slices.SortFunc(out, func(a, b CopyProgress) int { return a.Compare(b.Place) })
	return out
}
