package snapshot

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/snapshot"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// Once a quorum has replied, the other nodes get so much time. Writes wait during holdGrace.
const (
	holdGrace = 10 * time.Millisecond
	callGrace = 100 * time.Millisecond
)

var (
	errOtherVnode    = errors.New("a transaction has keys in a vnode that was not captured")
	errTooFewMembers = errors.New("too few replicas have an image")
	errLateMembers   = errors.New("too few replicas have answered in time")
)

// capture is one attempt to take a snapshot.
type capture struct {
	*Taker
	id        uint64
	topology  *topology.Topology
	namespace *topology.Namespace
	quorum    int
	maxHold   time.Duration
	// candidates has the nodes of each vnode of the snapshot that were alive, and asked the vnodes of each such node, in order.
	candidates map[uint32][]candidate
	asked      map[uint64][]uint32
	// members are the nodes that have taken all steps so far.
	members []uint64
	// held is set if enough nodes have held their writes back at the same time. The hold has lasted from began to released.
	held            bool
	began, released time.Time
}

type candidate struct {
	node uint64
	role snapshot.Role
}

func (k *Taker) newCapture(wanted scope, maxHold time.Duration) (*capture, error) {
	t := k.Topology()
	ns := t.NamespaceByID(wanted.namespace)
	if ns == nil {
		return nil, gone("the namespace was dropped")
	}
	c := &capture{
		Taker: k, id: rand.Uint64(), topology: t, namespace: ns, quorum: quorum.Majority.Need(ns.N), maxHold: maxHold,
		candidates: map[uint32][]candidate{}, asked: map[uint64][]uint32{},
	}
	vnodes := []uint32{wanted.vnode}
	if wanted.vnode == AllVnodes {
		vnodes = t.VnodesOf(ns)
	}
	for _, v := range vnodes {
		if err := c.addVnode(v); err != nil {
			return nil, err
		}
	}
	c.members = slices.Sorted(maps.Keys(c.asked))
	return c, nil
}

func (c *capture) addVnode(v uint32) error {
	add := func(node uint64, role snapshot.Role) {
		if node != 0 && c.Peers.Alive(node) {
			c.candidates[v] = append(c.candidates[v], candidate{node, role})
			c.asked[node] = append(c.asked[node], v)
		}
	}
	for _, slot := range c.topology.Slots(v, c.namespace.N) {
		if slot.Write[1] == 0 {
			add(slot.Read, snapshot.Voter)
		} else {
			add(slot.Read, snapshot.Moving)
		}
	}
	if live := len(c.candidates[v]); live < c.quorum {
		return kverror.Errorf(codes.Unavailable, kverror.ReasonNotEnoughReplicas, "no snapshot of namespace %s can be taken: %d of the %d replicas of vnode %d are available, and %d are needed",
			c.namespace.Name, live, c.namespace.N, v, c.quorum).With("live", live).With("needed", c.quorum).With("n", c.namespace.N)
	}
	for _, copied := range c.topology.Copies(v, c.namespace.ID) {
		if copied.State == topology.InSync {
			add(copied.Node, snapshot.Copy)
		}
	}
	return nil
}

// isCovered reports whether some nodes have a quorum of each vnode. A reporting node takes snapshots for its own reports, so it has to be
// among them itself.
func (c *capture) isCovered(has func(node uint64) bool) bool {
	for _, candidates := range c.candidates {
		replicas := 0
		for _, n := range candidates {
			switch {
			case n.role != snapshot.Copy && has(n.node):
				replicas++
			case n.role == snapshot.Copy && n.node == c.Self && !has(n.node):
				return false
			}
		}
		if replicas < c.quorum {
			return false
		}
	}
	return true
}

// step calls all members. Those that fail or are late are members no longer.
func step[R any](ctx context.Context, c *capture, grace time.Duration, call func(ctx context.Context, node uint64) (R, error)) (map[uint64]R, error) {
	enough := func(replies map[uint64]R) bool {
		return c.isCovered(func(node uint64) bool { _, replied := replies[node]; return replied })
	}
	replies, err := gathering[R]{c.members, enough, grace}.gather(ctx, c.Taker, call)
	c.members = slices.Sorted(maps.Keys(replies))
	return replies, err
}

func (c *capture) run(ctx context.Context) (*Snapshot, error) {
	pending, clocks, err := c.hold(ctx)
	if err != nil {
		return nil, err
	}
	if !mutant.On("snapshot-without-tombstones") {
		pending = append(pending, c.tombstonesKeys()...)
	}
	overlay, err := snapshot.Overlay(imageReader{c, ctx}, c.namespace.Partition, c.quorum, pending)
	if err != nil {
		return nil, err
	}
	timestamp := c.newTimestamp(clocks)
	_, err = step(ctx, c, callGrace, func(ctx context.Context, node uint64) (struct{}, error) {
		return struct{}{}, c.publish(ctx, node, overlay, timestamp)
	})
	if err != nil {
		return nil, err
	}
	s := &Snapshot{Timestamp: timestamp, Quorum: c.quorum, namespace: c.namespace.ID, replicas: map[uint32][]uint64{}, discard: c.discard}
	for v := range c.candidates {
		for _, n := range c.membersOf(v) {
			if n.role != snapshot.Copy {
				s.replicas[v] = append(s.replicas[v], n.node)
			}
		}
	}
	return s, nil
}

// tombstonesKeys returns the keys of the range tombstones that the captured vnodes can have. They always count as pending, because an image
// that lacks them has the rows that they delete.
func (c *capture) tombstonesKeys() (keys [][]byte) {
	for _, head := range c.namespace.Partition.Heads() {
		if c.candidates[c.topology.VnodeOf(c.namespace, head)] != nil {
			keys = append(keys, partition.TombstonesKey(head))
		}
	}
	return keys
}

func (c *capture) membersOf(vnode uint32) []candidate {
	return slices.DeleteFunc(slices.Clone(c.candidates[vnode]), func(n candidate) bool {
		_, isMember := slices.BinarySearch(c.members, n.node)
		return !isMember
	})
}

// hold has the nodes make their images while none of them accepts a write (rule 3). It returns their pending keys, and their latest clock.
func (c *capture) hold(ctx context.Context) (pending [][]byte, clocks hlc.Timestamp, _ error) {
	holding, cancel := context.WithTimeout(ctx, c.maxHold)
	defer cancel()
	// A node that is left out has to stop holding as soon as it has begun.
	decided := make(chan struct{})
	c.began = time.Now()
	var members []uint64
	_, err := step(holding, c, holdGrace, func(ctx context.Context, node uint64) (*replicav1.CaptureResponse, error) {
		request := &replicav1.CaptureRequest{Id: c.id, Namespace: c.namespace.ID, Vnodes: c.asked[node], Epoch: c.topology.Epoch, HoldMs: uint32(c.maxHold.Milliseconds())}
		captured, err := captureImage.call(ctx, c.Taker, node, request)
		c.workers.Go(func() {
			if <-decided; !slices.Contains(members, node) {
				c.discardAt(node)
			}
		})
		return captured, err
	})
	c.released = time.Now()
	if err == nil {
		members = c.members
	}
	close(decided)
	if err != nil {
		return nil, 0, err
	}
	replies, err := step(ctx, c, callGrace, func(ctx context.Context, node uint64) (*replicav1.ReleaseResponse, error) {
		return releaseImage.call(ctx, c.Taker, node, &replicav1.ReleaseRequest{Id: c.id})
	})
	if err != nil {
		return nil, 0, err
	}
	c.held = true
	c.mu.Lock()
	c.mu.lastHold = c.released.Sub(c.began)
	c.mu.Unlock()
	for _, r := range replies {
		if !mutant.On("snapshot-without-pending") {
			pending = append(pending, r.GetPending()...)
		}
		clocks = max(clocks, hlc.Timestamp(r.GetClock()))
	}
	slices.SortFunc(pending, bytes.Compare)
	return slices.CompactFunc(pending, bytes.Equal), clocks, nil
}

// maxRest keeps the next snapshot from waiting long where the nodes are far apart.
const maxRest = 250 * time.Millisecond

// restUntil returns when the next hold may begin.
func (c *capture) restUntil() time.Time {
	return c.released.Add(min(restFactor*c.released.Sub(c.began), maxRest))
}

// publish sends a node its part of the overlay.
func (c *capture) publish(ctx context.Context, node uint64, overlay partition.Rows, timestamp hlc.Timestamp) error {
	request, size := &replicav1.PublishRequest{Id: c.id}, 0
	for _, row := range overlay {
		if _, has := slices.BinarySearch(c.asked[node], c.topology.VnodeOf(c.namespace, row.Key)); !has {
			continue
		}
		if size >= pageBytes {
			if _, err := publishImage.call(ctx, c.Taker, node, request); err != nil {
				return err
			}
			request, size = &replicav1.PublishRequest{Id: c.id}, 0
		}
		request.Overlay = append(request.Overlay, &replicav1.Entry{Key: row.Key, Record: row.Record})
		size += len(row.Key) + len(row.Record)
	}
	request.Timestamp, request.Quorum, request.AllVnodes = uint64(timestamp), uint32(c.quorum), uint32(len(c.candidates))
	_, err := publishImage.call(ctx, c.Taker, node, request)
	return err
}

// discard deletes the images in the background.
func (c *capture) discard() {
	for node := range c.asked {
		c.workers.Go(func() { c.discardAt(node) })
	}
}

func (c *capture) discardAt(node uint64) {
	ctx, cancel := context.WithTimeout(c.running, callTimeout)
	defer cancel()
	_, _ = discardImage.call(ctx, c.Taker, node, &replicav1.DiscardRequest{Id: c.id}) // otherwise the image ends after firstKeep
}
