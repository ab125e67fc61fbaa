package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// split is the move of one of a key's three slots: its old and its new node, the nodes of the two other slots, and a node
// without any of these slots.
type split struct {
	place              Place
	vnode              uint32
	epoch              uint64
	old, newcomer      string
	one, other, remote string
}

// splitMove cuts the nodes of a key in two groups while one of its slots moves, and makes clients write and read the key
// through both. It finds quorums that count nodes instead of slots, or slots of an older epoch.
func (f *faults) splitMove(rng *rand.Rand) {
	how := []func(*faults, *rand.Rand, split){(*faults).splitEvenly, (*faults).splitOff, (*faults).splitOff, (*faults).deafen}[rng.IntN(4)]
	if s, ok := f.claimMove(rng); ok {
		how(f, rng, s)
		f.release(s.nodes()...)
	}
}

func (s split) nodes() []string { return []string{s.old, s.newcomer, s.one, s.other, s.remote} }

// splitEvenly separates the new node and one other slot from the old node and the other slot. Each side has two of the
// four nodes, but only one can have a quorum of the slots.
func (f *faults) splitEvenly(rng *rand.Rand, s split) {
	f.note("move split evenly", "vnode %d of %s: %s, %s from %s, %s", s.vnode, s.place, s.newcomer, s.one, s.old, s.other)
	some, others := []string{s.newcomer, s.one}, []string{s.old, s.other}
	f.bothWays(some, others, f.r.w.Net.Cut)
	all := append(some, others...)
	f.part(&parted{places: []Place{s.place}, writes: all, reads: all}, time.Duration(2000+rng.IntN(4000))*time.Millisecond)
	f.bothWays(some, others, f.r.w.Net.Heal)
	f.r.history.Note("the move of vnode %d is whole again", s.vnode)
}

// splitOff waits until the new node has been filled, and then cuts the old node and one other slot off from all other
// nodes. They had a quorum before the move, and hear of no newer epoch. A node with a slow disk keeps the move in its
// phase until then.
func (f *faults) splitOff(rng *rand.Rand, s split) {
	const held = 2500 * time.Millisecond
	until := time.Now().Add(held)
	f.hold(s.remote, held)
	for !f.filled(s) {
		if time.Sleep(50 * time.Millisecond); time.Now().After(until) {
			f.r.history.Note("the move of vnode %d is not ready to be split off", s.vnode)
			return
		}
	}
	side := []string{s.old, s.one}
	f.note("move split off", "vnode %d of %s: %v from all others", s.vnode, s.place, side)
	f.r.w.Partition(side)
	// Clients write on the other side only, so what this side returns is stale.
	f.part(&parted{places: []Place{s.place}, writes: []string{s.newcomer, s.other}, reads: side}, time.Duration(6000+rng.IntN(4000))*time.Millisecond)
	f.r.w.Join(side)
	f.r.history.Note("%v are connected again", side)
}

// deafen cuts a node off until the move has reached its next phase. Clients then write through this node, which still
// uses the old epoch, while it reaches only the two other slots.
func (f *faults) deafen(_ *rand.Rand, s split) {
	f.note("deaf coordinator", "%s, for the move of vnode %d of %s", s.remote, s.vnode, s.place)
	f.r.w.Isolate(s.remote)
	for range 100 {
		time.Sleep(100 * time.Millisecond)
		if t := f.r.present(); t.Ring[s.vnode].ChangedEpoch > s.epoch {
			f.r.topologies.see("an orchestrator", t.Proto())
			break
		}
	}
	time.Sleep(500 * time.Millisecond)
	f.r.served()
	f.bothWays([]string{s.remote}, []string{s.one, s.other}, f.r.w.Net.Heal)
	f.part(&parted{places: []Place{s.place}, writes: []string{s.remote}}, 3*time.Second)
	f.r.w.Reconnect(s.remote)
	f.r.history.Note("%s is connected again", s.remote)
}

// filled reports whether the new node has been filled, and it, the old node and one other slot have applied the epoch.
func (f *faults) filled(s split) bool {
	for _, name := range []string{s.old, s.one, s.newcomer} {
		resp, err := within(20*time.Millisecond, adminv1.NewStatusServiceClient(f.r.conns[name]).GetNodeStatus, &adminv1.GetNodeStatusRequest{})
		if err != nil || resp.GetStatus().GetEpoch() < s.epoch {
			return false
		}
		if name == s.newcomer && !slices.ContainsFunc(resp.GetStatus().GetFillings(), func(f *adminv1.Filling) bool {
			return f.GetVnode() == s.vnode && f.GetNamespaceId() == 0 && f.GetComplete()
		}) {
			return false
		}
	}
	return true
}

// parted are keys that clients write and read through certain nodes only.
type parted struct {
	places        []Place
	writes, reads []string
	// gap is the time between two operations. Unless it is 0, the keys are used in turn.
	gap time.Duration
	mu  struct {
		sync.Mutex
		turn int
		last time.Time
	}
}

// next draws the next operation of a client. node is "" if there is none.
func (p *parted) next(rng *rand.Rand) (place Place, write bool, node string) {
	place, write = p.places[rng.IntN(len(p.places))], len(p.writes) > 0 && (len(p.reads) == 0 || rng.IntN(2) == 0)
	nodes := p.reads
	if write {
		nodes = p.writes
	}
	node = nodes[rng.IntN(len(nodes))]
	if p.gap == 0 {
		return place, write, node
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.mu.last) < p.gap {
		return place, write, ""
	}
	p.mu.turn++
	p.mu.last = time.Now()
	return p.places[p.mu.turn%len(p.places)], write, node
}

func (f *faults) part(p *parted, d time.Duration) {
	defer f.beginParted(p)()
	time.Sleep(d)
}

// beginParted makes clients use the keys of p until end is called, or until the next call.
func (f *faults) beginParted(p *parted) (end func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.parted = p
	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.mu.parted == p {
			f.mu.parted = nil
		}
	}
}

func (f *faults) nowParted() *parted {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.parted
}

// sources are the two nodes from which a third one is filled, in the order in which it asks them.
type sources [2]string

// sourcesOf returns the two sources that most of a node's keys have in common, and these keys.
func (f *faults) sourcesOf(t *topology.Topology, node uint64) (most sources, places []Place) {
	shared := map[sources][]Place{}
	for _, s := range f.r.spacesOfThree(t) {
		for i := range hotKeys + wideKeys {
			p := hot(s, i)
			if i >= hotKeys {
				p = wide(s.Name, i-hotKeys)
			}
			v := t.VnodeOf(t.Namespace(p.Namespace), []byte(p.Key))
			var from []string
			for _, s := range t.Ring[v].Slots[:3] {
				if s.Node != node {
					from = append(from, t.NodeName(s.Node))
				}
			}
			if len(from) != 2 || t.Ring[v].Moving() >= 0 {
				continue
			}
			first := sources{from[v%2], from[1-v%2]}
			if shared[first] = append(shared[first], p); len(shared[first]) > len(places) {
				most, places = first, shared[first]
			}
		}
	}
	return most, places
}

// splitSources tests that a new data directory is filled from enough nodes. It cuts the second source off from all nodes
// but the newcomer, and delays what the first source sends to the newcomer. The function that it returns is called once
// the newcomer has started. Clients then write through the other nodes. As soon as the newcomer votes, they read through
// the second source, which reaches only the newcomer.
func (f *faults) splitSources(name string, old uint64) func() {
	from, places := f.sourcesOf(f.r.present(), old)
	others := slices.DeleteFunc(numbered("node", f.r.nodes()), func(n string) bool { return n == name || n == from[0] || n == from[1] })
	if len(places) == 0 || len(others) == 0 || !f.claimAll(from[:]...) { // clients write through the others
		return func() {}
	}
	f.note("sources split", "of %s: %s, which is late, and %s, for %d keys", name, from[0], from[1], len(places))
	away := append([]string{from[0]}, others...)
	f.bothWays(away, from[1:], f.r.w.Net.Cut)
	late := [2]string{f.r.w.Host(from[0]), f.r.w.Host(name)}
	f.setLink(late, 150*time.Millisecond)
	return func() {
		// At this pace, a write that is lost on its way is not soon replaced by the next one.
		end := f.beginParted(&parted{places: places, writes: others, gap: 2 * time.Second / time.Duration(len(places))})
		for range 80 {
			time.Sleep(100 * time.Millisecond)
			t := f.r.present()
			if n := t.Resolve(name); t.Node(old) == nil && n != nil && !incoming(t, n.Incarnation) {
				break
			}
		}
		end()
		f.setLink(late, 0)
		f.part(&parted{places: places, reads: from[1:]}, 3*time.Second)
		f.bothWays(away, from[1:], f.r.w.Net.Heal)
		f.release(from[:]...)
		f.r.history.Note("the sources of %s are whole again", name)
	}
}

func (f *faults) setLink(link [2]string, late time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.links[link] = late
}

// bothWays calls do for all links between nodes of two groups.
func (f *faults) bothWays(some, others []string, do func(from, to string)) {
	for _, a := range some {
		for _, b := range others {
			do(f.r.w.Host(a), f.r.w.Host(b))
			do(f.r.w.Host(b), f.r.w.Host(a))
		}
	}
}

// claimMove waits a while for a move of a hot key's slot that has just begun, and reserves the nodes of a split.
func (f *faults) claimMove(rng *rand.Rand) (s split, ok bool) {
	for range 300 {
		time.Sleep(100 * time.Millisecond)
		if time.Now().After(f.until) {
			break
		}
		t := f.r.present()
		if t == nil {
			continue
		}
		for _, space := range f.r.spacesOfThree(t) {
			for _, key := range rng.Perm(hotKeys) {
				if s, ok := f.moveOf(rng, t, hot(space, key)); ok {
					return s, true
				}
			}
		}
	}
	return split{}, false
}

// spacesOfThree returns the namespaces without a TTL whose N is 3 and does not change.
func (r *run) spacesOfThree(t *topology.Topology) (out []Space) {
	for _, s := range Spaces(r.report.Nodes) {
		if ns := t.Namespace(s.Name); ns != nil && ns.N == 3 && ns.AlsoN == 0 && s.TTL == 0 {
			out = append(out, s)
		}
	}
	return out
}

// moveOf reserves the nodes of the move of a key's slot, if there is one.
func (f *faults) moveOf(rng *rand.Rand, t *topology.Topology, p Place) (s split, ok bool) {
	v := t.VnodeOf(t.Namespace(p.Namespace), []byte(p.Key))
	ring := &t.Ring[v]
	j := ring.Moving()
	if j < 0 || j >= 3 || ring.Slots[j].Phase != topology.WriteBothReadOld {
		return s, false
	}
	others := []int{(j + 1) % 3, (j + 2) % 3}
	rng.Shuffle(2, func(a, b int) { others[a], others[b] = others[b], others[a] })
	s = split{
		place: p, vnode: v, epoch: ring.ChangedEpoch,
		old: t.NodeName(ring.Slots[j].Node), newcomer: t.NodeName(ring.Slots[j].Incoming),
		one: t.NodeName(ring.Slots[others[0]].Node), other: t.NodeName(ring.Slots[others[1]].Node),
	}
	for _, i := range rng.Perm(len(t.Nodes)) {
		n := &t.Nodes[i]
		has := slices.ContainsFunc(ring.Slots, func(s topology.Slot) bool { return s.Node == n.Incarnation || s.Incoming == n.Incarnation })
		if s.remote = n.Name; !has && t.Resolve(n.Name) == n && f.claimAll(s.nodes()...) {
			return s, true
		}
	}
	return s, false
}

// present returns the newest topology, from an orchestrator if one answers at once.
func (r *run) present() *topology.Topology {
	newest := r.topologies.latest()
	for i := range r.report.Orchestrators {
		resp, err := within(20*time.Millisecond, topologyv1.NewTopologyServiceClient(r.conns[fmt.Sprint("orch", i+1)]).GetTopology, &topologyv1.GetTopologyRequest{})
		if err != nil {
			continue
		}
		if t, err := topology.FromProto(resp.GetTopology()); err == nil && (newest == nil || t.Epoch > newest.Epoch) {
			newest = t
		}
	}
	return newest
}
