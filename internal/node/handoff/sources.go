package handoff

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// fromOld reports whether a job is the move of a slot whose old node is alive. Then the old node has
// everything that the slot has acknowledged. If it was taken for dead and is back, it has what was written
// before, and this node has what was written since.
func (f *Filler) fromOld(t *topology.Topology, j job) bool {
	if j.slot < 0 {
		return false
	}
	s := t.Ring[j.Vnode].Slots[j.slot]
	if s.Incoming != f.cfg.Self || j.Epoch != s.Since || s.Node == f.cfg.Self {
		return false
	}
	if s.Phase != topology.WriteNewReadNone {
		return s.Phase == topology.WriteBothReadOld
	}
	// A node that is replaced by a newer data directory may never have been complete.
	old := t.Node(s.Node)
	return old != nil && !t.Lost(s.Node) && t.Resolve(old.Name) == old && f.cfg.Peers.Alive(s.Node) && f.applied(s.Node) >= t.Ring[j.Vnode].ChangedEpoch
}

// sourcesNeeded is how many slots this node must be filled from: N−q+1, or only the old node. If a
// namespace changes, the sources and this node's own copy must include whatever the previous quorums have
// acknowledged or returned: N−W+1 slots include one of every write, and R slots one of the N−R+1 that hold
// what a read returned.
//
// If nodes of the vnode were declared lost, there may be fewer other slots. Then all of them are enough.
func (f *Filler) sourcesNeeded(t *topology.Topology, j job, ns *topology.Namespace) int {
	if j.old {
		return 1
	}
	need := f.sourcesWanted(j, ns)
	left, lost := 0, false
	for i, s := range t.Slots(j.Vnode, ns.N) {
		lost = lost || t.Lost(t.Ring[j.Vnode].Slots[i].Node) || t.Lost(s.Read)
		if i != j.slot && s.Read != 0 && !t.Lost(s.Read) {
			left++
		}
	}
	if lost {
		need = min(need, left)
	}
	return need
}

func (f *Filler) sourcesWanted(j job, ns *topology.Namespace) int {
	if j.slot < 0 {
		return 1 // the CopyCompleter brings what is missing
	}
	if j.Namespace != 0 {
		n := ns.N
		w := ns.Need(ns.W)
		if ns.Change == topology.Leveling {
			w = ns.LeastWriteAcks
		}
		need := max(n-min(w, n/2+1)+1, min(ns.R.Need(n), n))
		if j.Keep {
			need--
		}
		return need
	}
	if ns.Conditional {
		return quorum.Majority.Need(ns.N) // so many have to hold the same record of a key
	}
	return ns.N - quorum.Majority.Need(ns.N) + 1
}

// askApplied asks possible sources which epoch they have applied, unless they are known to have applied those
// of the jobs.
func (f *Filler) askApplied(ctx context.Context, t *topology.Topology, jobs []job) {
	ask := map[uint64]bool{}
	for _, j := range jobs {
		epoch := t.Ring[j.Vnode].ChangedEpoch
		for _, ns := range namespaces(t, j) {
			epoch = max(epoch, ns.ChangedEpoch)
		}
		for _, s := range t.Ring[j.Vnode].Slots {
			n := s.Quorum().Read
			if s.Phase == topology.WriteNewReadNone && t.Node(s.Node) != nil {
				n = s.Node // it may be back
			}
			if n != 0 && n != f.cfg.Self && f.applied(n) < epoch && f.cfg.Peers.Alive(n) {
				ask[n] = true
			}
		}
	}
	var asked sync.WaitGroup
	for n := range ask {
		asked.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, callTimeout)
			defer cancel()
			if epoch, err := f.cfg.Applied(ctx, n); err == nil {
				f.mu.Lock()
				f.mu.applied[n] = max(f.mu.applied[n], epoch)
				f.mu.Unlock()
			}
		})
	}
	asked.Wait()
}

func (f *Filler) applied(node uint64) uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.applied[node]
}

// sources returns the nodes that a vnode's records of a namespace can be pulled from, or why there are too
// few. A source counts once it has ended all requests under epochs before that of the assignment.
func (f *Filler) sources(t *topology.Topology, j job, ns *topology.Namespace, failed map[uint64]bool) ([]uint64, error) {
	var out []uint64
	var missing []string
	readable, need := 0, f.sourcesNeeded(t, j, ns)
	epoch := max(t.Ring[j.Vnode].ChangedEpoch, ns.ChangedEpoch)
	for i, s := range t.Slots(j.Vnode, ns.N) {
		n := s.Read
		if j.old {
			n = t.Ring[j.Vnode].Slots[i].Node
		}
		if (i == j.slot) != j.old || n == 0 || t.Lost(n) {
			continue
		}
		readable++
		if err := f.checkSource(t, n, epoch); err != nil {
			missing = append(missing, err.Error())
		} else if failed[n] {
			missing = append(missing, t.NodeName(n)+" failed")
		} else {
			out = append(out, n)
		}
	}
	switch {
	case len(missing) > 0 && j.old:
		return nil, errors.New(missing[0])
	case readable < need:
		return nil, fmt.Errorf("namespace %s has %d voting replicas of vnode %d left, %d are needed to rebuild another (N=%d): its records may be lost",
			ns.Name, readable, j.Vnode, need, ns.N)
	case len(out) < need:
		return nil, fmt.Errorf("%d of the voting replicas of vnode %d can be read, namespace %s needs %d: %s (if they are lost for good: kvctl recover --accept-loss)",
			len(out), j.Vnode, ns.Name, need, strings.Join(missing, ", "))
	case len(out) == 0:
		return nil, nil // no node has any
	}
	// Neighbouring vnodes begin with different sources.
	turn := int(j.Vnode) % len(out)
	return nearFirst(t, j, ns, append(out[turn:len(out):len(out)], out[:turn]...))
}

// nearFirst puts the sources in this node's region first, and returns an error if these are too few.
func nearFirst(t *topology.Topology, j job, ns *topology.Namespace, sources []uint64) ([]uint64, error) {
	slots := t.Slots(j.Vnode, ns.N)
	region, need := ns.NearSources(j.slot)
	region = region.Where(func(i int) bool { return !t.Lost(slots[i].Read) })
	var near, far []uint64
	for _, n := range sources {
		if region.Where(func(i int) bool { return slots[i].Read == n }) != 0 {
			near = append(near, n)
		} else {
			far = append(far, n)
		}
	}
	if need = min(need, region.Len()); len(near) < need && !j.old && j.Namespace == 0 {
		return nil, fmt.Errorf("%d of the voting replicas of vnode %d in region %s can be read, namespace %s needs %d (if they are lost for good: kvctl recover --accept-loss)",
			len(near), j.Vnode, ns.Layout.RegionOf(j.slot), ns.Name, need)
	}
	return append(near, far...), nil
}

// checkSource returns why a node cannot be a source yet, or nil: it must have applied epoch, and have ended all
// requests under older ones.
func (f *Filler) checkSource(t *topology.Topology, n, epoch uint64) error {
	switch name := t.NodeName(n); {
	case !f.cfg.Peers.Alive(n):
		return errors.New(name + " is down")
	case f.applied(n) < epoch:
		return fmt.Errorf("%s has not applied epoch %s yet", name, topology.EpochString(epoch))
	}
	return nil
}

// manyNamespaces is up to how many namespaces of a slot are handled one by one. If there are more, the sources are
// first asked in which of them they have anything of the vnode.
const manyNamespaces = 16

// sourceFinder finds the sources of a job's namespaces, once for all namespaces that have the same.
type sourceFinder struct {
	f     *Filler
	t     *topology.Topology
	job   job
	found map[int]sourceSet // by N
}

type sourceSet struct {
	sources []uint64
	err     error
}

// of returns as many sources as a namespace needs.
func (s sourceFinder) of(ns *topology.Namespace) ([]uint64, error) {
	// The sources of a whole slot depend only on N, and on the epoch that they have applied.
	shared := s.job.Namespace == 0 && !ns.Placed() && ns.ChangedEpoch <= s.t.Ring[s.job.Vnode].ChangedEpoch
	if known, ok := s.found[ns.N]; shared && ok {
		return known.sources, known.err
	}
	sources, err := s.f.sources(s.t, s.job, ns, nil)
	if err == nil {
		sources = sources[:s.f.sourcesNeeded(s.t, s.job, ns)]
	}
	if shared {
		s.found[ns.N] = sourceSet{sources, err}
	}
	return sources, err
}

// vacant returns those of a job's namespaces that have no records of the vnode, or, if promised is set, no promises, on
// any of the sources that they would be filled from.
func (s sourceFinder) vacant(ctx context.Context, promised bool) map[uint32]bool {
	all := namespaces(s.t, s.job)
	if s.job.Namespace != 0 || len(all) <= manyNamespaces {
		return nil
	}
	asked, out := map[uint64]*replica.Holdings{}, map[uint32]bool{}
	for _, ns := range all {
		sources, err := s.of(ns)
		empty := err == nil && !ns.Feed.On() // there may be rows without records, and a closed timestamp
		for _, n := range sources {
			if _, ok := asked[n]; !ok {
				asked[n] = s.holdings(ctx, n, promised)
			}
			// In a conditional namespace there is always something to adopt: see adoptPromises.
			empty = empty && !(promised && ns.Conditional) && asked[n].Lacked(s.t, storage.Place{Namespace: ns.ID, Vnode: s.job.Vnode}, ns)
		}
		if empty {
			out[ns.ID] = true
		}
	}
	return out
}

// holdings returns what a node has of the vnode, or nil if it does not reply.
func (s sourceFinder) holdings(ctx context.Context, node uint64, promised bool) *replica.Holdings {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	question := &replicav1.Held{Vnode: s.job.Vnode, OneVnode: true, Promised: promised}
	h, err := replica.AskHoldings(ctx, question, func(ctx context.Context, c *replicav1.Call) (*replicav1.Reply, error) {
		c.Epoch = s.t.Epoch
		return s.f.call(ctx, node, c)
	})
	if err != nil {
		return nil
	}
	return h
}
