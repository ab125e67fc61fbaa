package sim

import (
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// brokenLog breaks a node's write-ahead log, so that the node ends, and starts it again on a repaired disk.
func (f *faults) brokenLog(rng *rand.Rand, name string) {
	f.note("broken log", "%s", name)
	f.r.w.Break(name, LogBroken)
	select {
	case <-f.r.w.Died(name):
		f.r.history.Note("%s has died of its log", name)
	case <-time.After(time.Duration(rng.IntN(10_000)) * time.Millisecond): // nothing was written
	}
	// What a failed sync has written may be on the disk or not.
	f.end(name, Crash(rng.IntN(2)))
	f.r.w.Break(name, NoFault)
	pause(rng, 5)
	f.start(name)
}

// fullDisk takes a node's disk space away for a while. The node refuses writes, or ends.
func (f *faults) fullDisk(rng *rand.Rand, name string) {
	f.note("full disk", "%s", name)
	f.r.w.Break(name, DiskFull)
	select {
	case <-f.r.w.Died(name):
		f.r.history.Note("%s has died of its full disk", name)
		f.end(name, Kill)
		f.r.w.Break(name, NoFault)
		f.start(name)
	case <-time.After(time.Duration(rng.IntN(20_000)) * time.Millisecond):
		f.r.w.Break(name, NoFault)
		f.r.history.Note("%s has space again", name)
	}
}

// damage is the node whose disk a fault has damaged. There is only one at a time, because records that two replicas lose
// are lost.
type damage struct {
	sync.Mutex
	name string
	old  bool
}

func (d *damage) begin(name string) bool {
	d.Lock()
	defer d.Unlock()
	if d.name != "" {
		return false
	}
	d.name = name
	return true
}

func (d *damage) of(name string) bool {
	d.Lock()
	defer d.Unlock()
	return d.name == name
}

func (d *damage) end() {
	d.Lock()
	defer d.Unlock()
	d.name, d.old = "", false
}

func (d *damage) exchange() {
	d.Lock()
	defer d.Unlock()
	d.old = true
}

func (d *damage) isOldCopy(name string) bool {
	d.Lock()
	defer d.Unlock()
	return d.old && d.name == name
}

// lostDisk takes a node's disk or the end of its log away, and waits until the successor votes.
func (f *faults) lostDisk(rng *rand.Rand, name string) {
	t := f.r.topologies.latest()
	if t == nil || t.Resolve(name) == nil || !f.r.damage.begin(name) {
		return
	}
	old := t.Resolve(name).Incarnation
	f.end(name, Kill)
	f.r.checker.DiskLost()
	if rng.IntN(2) == 0 {
		f.note("wiped disk", "%s", name)
		f.r.w.Wipe(name)
	} else {
		how, err := f.r.w.LoseTail(name, rng)
		f.note("lost tail", "%s: %s %v", name, how, err)
		// The node would not notice the loss of its last moments, and would continue without them.
		if left, err := readRemains(f.r.w.process(name).disk, t); err == nil && left.lostTail == "" {
			f.note("wiped disk", "%s, as too little of its log is lost", name)
			f.r.w.Wipe(name)
		}
	}
	pause(rng, 5)
	heal := func() {}
	if rng.IntN(4) > 0 {
		heal = f.splitSources(name, old)
	}
	f.start(name)
	heal()
	f.awaitSuccessor(name, old)
}

// oldCopy restarts a node with an older copy of its disk, and waits until the successor votes.
func (f *faults) oldCopy(rng *rand.Rand, name string) {
	t := f.r.topologies.latest()
	if t == nil || t.Resolve(name) == nil || !f.r.damage.begin(name) {
		return
	}
	old := t.Resolve(name).Incarnation
	image := f.r.w.CopyDisk(name)
	time.Sleep(5*time.Second + time.Duration(rng.IntN(10_000))*time.Millisecond) // a very young copy goes unnoticed
	f.note("old copy of a disk", "%s", name)
	f.end(name, Kill)
	f.r.checker.DiskLost()
	f.r.w.SetDisk(name, image)
	f.r.damage.exchange()
	f.start(name)
	f.awaitSuccessor(name, old)
}

// awaitSuccessor waits until the successor of a data directory votes, and then ends the damage. The damage remains if the
// faults end first. The old incarnation must not serve meanwhile.
func (f *faults) awaitSuccessor(name string, old uint64) {
	for time.Now().Before(f.until) {
		time.Sleep(time.Second)
		if f.servesIn(name, old, 0) {
			f.r.history.violate(invariant.NoRegression, "%s serves as incarnation %d, whose disk is lost or damaged", name, old)
			return
		}
		t := f.r.topologies.latest()
		if n := t.Resolve(name); t.Node(old) == nil && n != nil && !incoming(t, n.Incarnation) {
			f.r.history.Note("the successor of %s votes", name)
			f.r.damage.end()
			return
		}
	}
}

// servesIn reports whether a node says that it serves as an incarnation and has applied an epoch. Before that it may not
// know that it was replaced, because nodes start without orchestrators.
func (f *faults) servesIn(name string, incarnation, epoch uint64) bool {
	resp, err := within(time.Second, adminv1.NewStatusServiceClient(f.r.conns[name]).GetNodeStatus, &adminv1.GetNodeStatusRequest{})
	s := resp.GetStatus()
	return err == nil && s.GetState() == adminv1.NodeStatus_STATE_SERVING && s.GetIncarnation() == incarnation && s.GetEpoch() >= epoch
}

// incoming reports whether a node is getting slots.
func incoming(t *topology.Topology, incarnation uint64) bool {
	for _, v := range t.Ring {
		for _, s := range v.Slots {
			if s.Incoming == incarnation {
				return true
			}
		}
	}
	return false
}

const manifests = "/MANIFEST-"

// damageFile kills a node, and damages one of the files that say what its store consists of. At its start the node either has everything
// that it has acknowledged, which run.starting checks, or gives its directory up.
func (f *faults) damageFile(rng *rand.Rand, name string) {
	t := f.r.topologies.latest()
	if t == nil || t.Resolve(name) == nil || !f.r.damage.begin(name) {
		return
	}
	old := t.Resolve(name).Incarnation
	f.writeThrough(name, Spaces(f.r.report.Nodes)[0], "all") // so the checker knows what this node must have
	time.Sleep(time.Second)
	f.stopThrough(name)
	f.end(name, Kill)
	kinds := oneOf(rng, []string{manifests}, []string{".log"}, []string{"MARK", "FORMAT", "OPTIONS-", "CHECKSUM-", "marker.", "POSITIONS-"})
	if kinds[0] == manifests { // a start flushes the log, so the manifest then ends with a record that matters
		f.start(name)
		time.Sleep(300 * time.Millisecond)
		f.end(name, Kill)
	}
	paths := slices.DeleteFunc(f.r.w.Files(name), func(path string) bool {
		return !slices.ContainsFunc(kinds, func(kind string) bool { return strings.Contains(path, kind) })
	})
	path, how := oneOf(rng, paths...), oneOf(rng, Damages...)
	if len(kinds) == 1 && rng.IntN(3) > 0 { // Pebble itself notices most other damage
		path, how = paths[len(paths)-1], oneOf(rng, FlipAtEnd, CutEnd)
	}
	err := f.r.w.DamageFile(name, path, how, rng)
	f.note("damaged file", "%s: %s %s: %v", name, path, how, err)
	left, err := readRemains(f.r.w.process(name).disk, t)
	f.start(name)
	f.r.w.Mended(name)
	if err != nil || left.lostTail != "" {
		f.awaitSuccessor(name, old)
		return
	}
	f.r.damage.end()
}

func (f *faults) flipBit(rng *rand.Rand, name string) { f.rot(rng, name, "flipped bit", f.r.w.FlipBit) }

func (f *faults) breakSectors(rng *rand.Rand, name string) {
	f.rot(rng, name, "unreadable file", f.r.w.BreakSectors)
}

// rot damages a table on a node's disk and may restart the node. It waits until a scrub has found the damage and the
// records are back, or until a new data directory has replaced a badly damaged one.
func (f *faults) rot(rng *rand.Rand, name, kind string, damage func(string, *rand.Rand) (string, error)) {
	t := f.r.topologies.latest()
	if t == nil || t.Resolve(name) == nil || !f.r.damage.begin(name) {
		return
	}
	old := t.Resolve(name).Incarnation
	f.r.checker.DiskLost()
	f.r.checker.Rotten(old)
	where, err := damage(name, rng)
	if err != nil { // it has no table yet
		f.r.checker.Mended(old)
		f.r.damage.end()
		return
	}
	f.note(kind, "%s: %s", name, where)
	pause(rng, 5)
	if rng.IntN(2) == 0 {
		how := Crash(rng.IntN(2))
		f.note([]string{"kill -9", "power cut"}[how], "%s, whose disk has rotted", name)
		f.end(name, how)
		pause(rng, 5)
		f.start(name)
	}
	// No other scrub comes in time, so this continues after all other faults have ended.
	for until := f.until.Add(settleFor); time.Now().Before(until) && len(f.r.history.Violations()) == 0; {
		f.scrub(name)
		select {
		case <-f.r.w.Died(name):
			f.r.history.Note("%s has given its disk up", name)
			f.end(name, Kill)
			pause(rng, 5)
			f.start(name)
			f.awaitSuccessor(name, old)
			return
		case <-time.After(10 * time.Second):
		}
		left, err := readRemains(f.r.w.CopyDisk(name), f.r.topologies.latest())
		switch {
		case err != nil || !left.whole() || f.r.w.HasBrokenSectors(name):
		case left.incarnation > old: // it started with an empty directory
			f.awaitSuccessor(name, old)
			return
		case left.incarnation == old:
			f.r.history.Note("the disk of %s is whole again", name)
			f.r.w.Mended(name)
			f.r.checker.Mended(old)
			f.r.damage.end()
			return
		}
	}
	if len(f.r.history.Violations()) == 0 {
		f.r.history.violate(invariant.NoRegression, "the disk of %s is not whole %s after the last fault", name, settleFor)
	}
}

// scrub makes a node read everything on its disk.
func (f *faults) scrub(name string) {
	_, err := within(time.Second, adminv1.NewRepairServiceClient(f.r.conns[name]).StartRepair, &adminv1.StartRepairRequest{Scrub: true})
	if err != nil {
		f.r.history.Note("%s does not scrub: %v", name, err)
	}
}
