package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// claimSoon is claim, but waits a while for a node.
func (f *faults) claimSoon(rng *rand.Rand) string {
	for until := time.Now().Add(20 * time.Second); time.Now().Before(until) && time.Now().Before(f.until); time.Sleep(500 * time.Millisecond) {
		if name := f.claim(rng); name != "" {
			return name
		}
	}
	return ""
}

// startWatching makes clients read what they have just written from a node. saw gets a token when the node has returned
// some of it. Only one node is watched at a time, and ok is false if it is another one.
func (f *faults) startWatching(name string) (saw <-chan struct{}, ok bool) {
	t := f.r.topologies.latest()
	if t == nil || t.Resolve(name) == nil {
		return nil, false
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.watch != 0 {
		return nil, false
	}
	f.mu.watch, f.mu.saw = t.Resolve(name).Incarnation, make(chan struct{}, 1)
	return f.mu.saw, true
}

func (f *faults) stopWatching() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.watch = 0
}

// watched returns the incarnation of the watched node, or 0.
func (f *faults) watched() uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.watch
}

// shown notes that a node has returned what was just written.
func (f *faults) shown(incarnation uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.watch != incarnation {
		return
	}
	select {
	case f.mu.saw <- struct{}{}:
	default:
	}
}

// heldDisk delays a node's syncs, and cuts its power as soon as it has returned what was just written. A node must not
// return records that are not on disk.
func (f *faults) heldDisk(rng *rand.Rand, name string) {
	saw, ok := f.startWatching(name)
	if !ok {
		return
	}
	defer f.stopWatching()
	d := time.Duration(200+rng.IntN(1000)) * time.Millisecond
	f.note("held disk", "%s for %s", name, d)
	f.hold(name, d)
	select {
	case <-saw:
	case <-time.After(d + 200*time.Millisecond):
	}
	f.note("power cut", "%s, as it shows what was written", name)
	f.end(name, PowerCut)
	pause(rng, 5)
	f.start(name)
}

// lateHints sends a node many hints for one key at once, after newer writes and a restart, and checks its disk a little
// later.
func (f *faults) lateHints(rng *rand.Rand, name string) {
	if _, ok := f.startWatching(name); !ok {
		return
	}
	defer f.stopWatching()
	from := f.other(rng, name)
	f.note("late hints", "%s, of %s", name, from)
	f.bothWays([]string{name}, []string{from}, f.r.w.Net.Cut)
	f.writeThrough(from, Spaces(f.r.report.Nodes)[0], "quorum")
	time.Sleep(time.Duration(6+rng.IntN(6)) * time.Second) // a write gives a replica up after 5 s
	f.stopThrough(from)
	time.Sleep(time.Duration(2000+rng.IntN(4000)) * time.Millisecond)
	f.end(name, Kill)
	f.bothWays([]string{name}, []string{from}, f.r.w.Net.Heal)
	f.start(name)
	time.Sleep(time.Duration(1000+rng.IntN(2000)) * time.Millisecond)
	f.note("kill -9", "%s, as hints come in", name)
	f.end(name, Kill)
	f.start(name)
}

// absence stops a node for longer than dead records are kept when no replica is missing. The others then delete many
// records that it has. The node must not bring them back.
func (f *faults) absence(rng *rand.Rand) {
	if f.r.cfg.Seed%4 != 1 {
		return
	}
	name := f.claimSoon(rng)
	if name == "" {
		return
	}
	defer f.release(name)
	d := time.Duration(95+rng.IntN(20)) * time.Second
	if time.Until(f.until) < d {
		return
	}
	f.note("absence", "%s for %s", name, d)
	f.missDeletes(name, d)
}

// lastDeletes stops a node for the last seconds of the load, so that only anti-entropy can bring it the tombstones that it has missed.
// Earlier in a run, clients write or repair those keys again.
func (f *faults) lastDeletes(rng *rand.Rand) {
	time.Sleep(time.Until(f.until) - 12*time.Second)
	if name := f.claimSoon(rng); name != "" {
		defer f.release(name)
		f.note("last deletes", "%s", name)
		f.missDeletes(name, time.Until(f.until))
	}
}

// missDeletes stops a node, and has a client delete many records of a namespace without hints. The node starts again some time later.
func (f *faults) missDeletes(name string, d time.Duration) {
	f.end(name, Kill)
	time.Sleep(3 * time.Second) // by then it is known to be missing
	f.mu.Lock()
	f.mu.clear = "unhinted"
	f.mu.Unlock()
	time.Sleep(d)
	f.start(name)
}

// lonely lets only one node have some writes, of a namespace whose reads ask too few slots to find a majority. Clients
// then read them as the other nodes receive them.
func (f *faults) lonely(rng *rand.Rand) {
	spaces := Spaces(f.r.report.Nodes)
	space := spaces[len(spaces)-1]
	if space.N-space.R+1 <= space.R {
		return
	}
	name := f.claimSoon(rng)
	if name == "" {
		return
	}
	defer f.release(name)
	f.note("lonely writes", "%s", name)
	f.r.w.Partition([]string{name})
	f.writeThrough(name, space, "one")
	time.Sleep(time.Duration(1000+rng.IntN(1000)) * time.Millisecond)
	f.stopThrough(name)
	for i := range f.r.nodes() { // what is under way never arrives
		if o := fmt.Sprint("node", i+1); o != name {
			f.r.w.Net.Reset(f.r.w.Host(name), f.r.w.Host(o))
		}
	}
	f.r.w.Join([]string{name})
	f.setReads(space)
	time.Sleep(time.Second)
	f.setReads(Space{})
}

func (f *faults) setReads(s Space) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.reads = s
}

// reading returns a namespace whose hot keys clients read again and again, if there is one.
func (f *faults) reading() (s Space, ok bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.reads, f.mu.reads.Name != ""
}

// clearing returns the namespace whose keys a client is to delete, or "". It returns each namespace once.
func (f *faults) clearing() (namespace string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	namespace, f.mu.clear = f.mu.clear, ""
	return namespace
}

// changeUnheard changes a namespace while a node cannot store the new topology, and so continues with the old epoch.
// Clients write through this node, and do not know the change either.
func (f *faults) changeUnheard(rng *rand.Rand, name string) {
	spaces := Spaces(f.r.report.Nodes)
	space := spaces[rng.IntN(len(spaces))]
	by := f.other(rng, name)
	d := time.Duration(500+rng.IntN(1500)) * time.Millisecond
	f.note("held disk", "%s for %s, while a namespace changes", name, d)
	f.hold(name, d)
	var changing sync.WaitGroup // the leader waits for the node
	defer changing.Wait()
	changing.Go(func() { f.change(rng, space.Name, by) })
	f.writeThrough(name, space, "quorum")
	defer f.stopThrough(name)
	for until := time.Now().Add(d); time.Now().Before(until); time.Sleep(100 * time.Millisecond) {
		f.r.topologies.ask(context.Background(), by, f.r.controls[by])
		f.r.served()
	}
}

func (f *faults) other(rng *rand.Rand, name string) string {
	for {
		if o := fmt.Sprint("node", 1+rng.IntN(f.r.nodes())); o != name {
			return o
		}
	}
}

// writeThrough makes clients write a namespace's hot keys through a node, until stopThrough or the next call.
func (f *faults) writeThrough(node string, s Space, quorum string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.via, f.mu.space, f.mu.quorum = node, s, quorum
}

func (f *faults) stopThrough(node string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.via == node {
		f.mu.via = ""
	}
}

// through returns a node, or "", and a namespace whose hot keys clients write through it. They use single calls without an
// epoch, as clients in other languages may.
func (f *faults) through() (node string, s Space, quorum string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.via, f.mu.space, f.mu.quorum
}

// served notes the epochs by which the nodes say that they serve.
func (r *run) served() {
	for _, name := range numbered("node", r.nodes()) {
		resp, err := within(20*time.Millisecond, adminv1.NewStatusServiceClient(r.conns[name]).GetNodeStatus, &adminv1.GetNodeStatusRequest{})
		if err == nil {
			r.checker.Serves(resp.GetStatus().GetIncarnation(), resp.GetStatus().GetEpoch(), r.topologies.latest())
		}
	}
}
