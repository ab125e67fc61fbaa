package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/handoff"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/stalecopy"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/node/topocache"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/sys/pebbledir"
)

// openStore opens the data directory. A directory that has lost acknowledged records, or cannot be read, is
// set aside, because it must not vote in quorums again. An empty one takes its place, and gets the records
// from the other replicas.
func (n *Node) openStore() error {
	err := n.readDirectory()
	if err == nil {
		err = n.discardIfRemoved()
	}
	reason := ""
	switch {
	case errors.Is(err, storage.ErrCorrupt):
		reason = err.Error()
	case err != nil:
		return err
	default:
		if reason = n.store.LostTail(); mutant.On("lost-tail-unnoticed") {
			reason = ""
		}
		if n.directory.SetAside {
			reason = "it is an old copy: " + n.directory.OldCopy
		}
	}
	if reason == "" {
		return nil
	}
	path, err := n.setAside()
	if err != nil {
		return fmt.Errorf("the data directory lacks acknowledged records (%s) and cannot be set aside: %w", reason, err)
	}
	n.cfg.Logger.Error("the data directory lacks acknowledged records and was set aside: the node starts with an empty one and gets its records from other nodes; the other one is deleted after that",
		"reason", reason, "set_aside", path)
	return n.readDirectory()
}

// setAside closes the store, and moves it into a directory of its own.
func (n *Node) setAside() (path string, _ error) {
	if n.store != nil {
		if err := n.store.Close(); err != nil {
			n.cfg.Logger.Warn("cannot close the data directory", "err", err)
		}
		n.store = nil
	}
	return storage.SetAside(n.cfg.Seams.FS, n.cfg.DataDir, time.UnixMilli(n.cfg.Seams.WallClock()).UTC().Format("20060102T150405Z"))
}

// readDirectory opens the store and reads what the node keeps about itself.
func (n *Node) readDirectory() error {
	var err error
	n.store, err = storage.Open(storage.Config{
		FS: n.cfg.Seams.FS, Dir: n.cfg.DataDir, CacheBytes: n.cfg.blockCacheBytes(), RecordCacheBytes: n.cfg.RecordCacheBytes, MemTableBytes: uint64(n.cfg.MemTableBytes),
		MinFreeBytes: uint64(n.cfg.MinFreeDiskBytes), Logger: n.cfg.Logger, Fatal: n.cfg.Fatal,
		MinBlobBytes: n.cfg.MinBlobBytes, MemoryBytes: n.cfg.MemoryBytes, Background: n.cfg.Background,
		MasterKeys: n.masterKeys, ProbeDirectReads: n.cfg.ProbeDirectReads, VersionCacheEntries: n.cfg.versionCacheEntries(),
	})
	if err != nil {
		return err
	}
	if n.id, err = loadIdentity(n.store); err != nil {
		return err
	}
	if n.directory, err = stalecopy.LoadDirectoryState(n.store); err != nil {
		return err
	}
	known, err := topocache.LoadTopology(n.store)
	if err != nil {
		return err
	}
	if err := known.Version.CheckSupported(n.cfg.Seams.version()); err != nil {
		return fmt.Errorf("the data directory %s is too new: %w", n.cfg.DataDir, err)
	}
	n.fence = replica.NewFence(known)
	if n.seal, err = topocache.LoadSeal(n.store); err != nil {
		return err
	}
	if n.assignments, err = handoff.LoadAssignments(n.store); err != nil {
		return err
	}
	n.hints, err = replica.LoadHints(n.store, n.cfg.Seams.WallClock, n.cfg.Logger)
	return err
}

// adopted tells the parts of the node about a new topology.
func (n *Node) adopted(t *topology.Topology) {
	if err := t.Version.CheckSupported(n.cfg.Seams.version()); err != nil {
		n.cfg.Fatal(err)
	}
	n.clock.SetSlew(t.Settings.TimeAhead)
	n.hints.SetBounds(replica.HintBounds{Bytes: t.Settings.MaxHintBytes, Count: uint64(t.Settings.MaxHints), Age: t.Settings.MaxHintAge})
	n.guard.Follow(t)
	n.peers.Update(t)
	n.announce()
	if t.Epoch > 0 && (t.Node(n.id.Incarnation) == nil || t.Lost(n.id.Incarnation)) {
		n.cfg.Logger.Error("this node is no longer part of the cluster", "reason", n.removedIn(t))
	}
}

// prepare changes what a topology requires on disk before the topology itself is written there. The certificates
// of anti-entropy are voided first, because a vnode that is being filled must have none.
func (n *Node) prepare(t *topology.Topology) error {
	if err := n.replica.VoidCertificates(t); err != nil {
		return err
	}
	return n.assignments.Prepare(n.id.Incarnation, t)
}

// cleanup deletes what is no longer needed under a topology that is on disk.
func (n *Node) cleanup(t *topology.Topology) error {
	if err := n.assignments.Settle(n.id.Incarnation, t); err != nil {
		return err
	}
	ids := topology.Convert(t.Namespaces, func(ns topology.Namespace) uint32 { return ns.ID })
	if !slices.Equal(ids, n.namespaces) && n.dropNamespaces(t) {
		n.namespaces = ids
	}
	n.deleteSetAside(t)
	return nil
}

// deleteSetAside deletes a damaged directory that was set aside, once the node has all its records again.
func (n *Node) deleteSetAside(t *topology.Topology) {
	if len(t.Incoming(n.id.Incarnation)) > 0 || !t.HasDataOn(n.id.Incarnation) || t.IsFilling(n.id.Incarnation) {
		return
	}
	if err := pebbledir.ForgetAside(n.cfg.Seams.FS, n.cfg.DataDir); err != nil {
		n.cfg.Logger.Error("cannot delete the data directory that was set aside", "err", err)
	}
}

// dropNamespaces deletes the records of dropped namespaces, whose identifiers are never used again. It
// reports whether it has deleted all of them.
func (n *Node) dropNamespaces(t *topology.Topology) bool {
	if !t.Formed() {
		return true
	}
	ids, err := n.store.Namespaces()
	if err != nil {
		n.cfg.Logger.Error("cannot list the namespaces on disk", "err", err)
		return false
	}
	done := true
	for _, id := range ids {
		if t.NamespaceByID(id) != nil {
			continue
		}
		if err := n.store.DropNamespace(id); err != nil {
			n.cfg.Logger.Error("cannot delete a dropped namespace", "namespace_id", id, "err", err)
			done = false
			continue
		}
		n.cfg.Logger.Info("deleted a dropped namespace", "namespace_id", id)
	}
	return done
}

// sweepInterval is the least time between two sweeps. A sweep checks everything that the node holds, and
// there can be several epochs a second.
const sweepInterval = time.Second

// sweep deletes the records of vnodes that have moved to other nodes, after each change of the topology,
// until ctx ends.
func (n *Node) sweep(ctx context.Context) {
	tick := time.Tick(sweepInterval)
	for swept := (*topology.Topology)(nil); ; {
		if t := n.fence.Topology(); t != swept && n.sweepUnder(t) {
			swept = t
		}
		if !chans.Await(ctx, tick) {
			return
		}
	}
}

// sweepUnder deletes the records of vnodes that this node does not own in a topology. It returns false
// if it must be tried again.
func (n *Node) sweepUnder(t *topology.Topology) bool {
	if !t.Formed() || t.Node(n.id.Incarnation) == nil {
		return true
	}
	if n.topologies.Applied() < t.Epoch {
		return false // requests under older epochs may still want it, or this node after a crash
	}
	swept, err := n.assignments.Sweep(func(p storage.Place) bool {
		// A vnode with a slot that is moving is kept: the move may be undone, or the newcomer may need the
		// records.
		t, ns := n.fence.Topology(), n.fence.Topology().NamespaceByID(p.Namespace)
		if mutant.On("no-wipe") {
			return true
		}
		if j := t.Ring[p.Vnode].Moving(); j >= 0 && t.Ring[p.Vnode].Slots[j].Node == n.id.Incarnation && mutant.On("early-sender-drop") {
			return false
		}
		return ns == nil || int(p.Vnode) >= len(t.Ring) || t.Ring[p.Vnode].Moving() >= 0 || t.Holds(n.id.Incarnation, p.Vnode, ns)
	})
	if err != nil {
		n.cfg.Logger.Error("cannot delete the records of vnodes that have moved to other nodes", "err", err)
		return false
	}
	if len(swept) > 0 {
		n.cfg.Logger.Info("deleted the records of vnodes that have moved to other nodes", "places", len(swept), "epoch", topology.EpochString(t.Epoch))
	}
	return true
}

// watchDisk checks and measures the disk every second until ctx ends.
func (n *Node) watchDisk(ctx context.Context) {
	tick := time.Tick(time.Second)
	for {
		n.store.Disk.Check()
		n.measureDisk()
		if !chans.Await(ctx, tick) {
			return
		}
	}
}

// measureDisk keeps a measurement for status requests, because measuring a disk that hangs may take for ever.
func (n *Node) measureDisk() {
	disk := n.store.Disk.Space()
	disk.Used = n.store.Metrics().DiskSpaceUsage()
	n.disk.Store(&disk)
}

// detectStall notes whether the disk hangs. The node then serves nothing, because requests would wait for the
// disk in vain.
func (n *Node) detectStall() {
	age := n.store.Disk.OldestSync()
	if age <= n.cfg.DiskStallAfter {
		if n.stalled.Swap(nil) != nil {
			n.cfg.Logger.Info("the disk works again", "dir", n.cfg.DataDir)
		}
		return
	}
	why := fmt.Sprintf("its disk has not finished a sync for %s", age.Truncate(time.Second))
	if n.stalled.Swap(&why) == nil {
		n.cfg.Logger.Error("this node serves nothing until its disk works again", "dir", n.cfg.DataDir, "reason", why)
	}
}
