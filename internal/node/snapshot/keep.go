package snapshot

import (
	"context"
	"maps"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

const (
	// UsualKeep is how long a snapshot is kept at least after each read.
	UsualKeep = time.Minute
	// MaxKeep is the longest time for which it can be kept without a further request.
	MaxKeep = 24 * time.Hour
)

// Snapshot says where a snapshot can be read. It does not change.
type Snapshot struct {
	// Timestamp names it. It is later than all its versions, and its values have expired or not by that time.
	Timestamp hlc.Timestamp
	// Quorum is how many replicas of a vnode have to be read.
	Quorum    int
	namespace uint32
	replicas  map[uint32][]uint64
	// until is how long the nodes keep it at least.
	until time.Time
	// discard ends a snapshot that this node has taken.
	discard func()
}

// Replicas returns the nodes that have an image of a vnode. It returns none for a vnode that the snapshot lacks.
func (s *Snapshot) Replicas(vnode uint32) []uint64 { return s.replicas[vnode] }

// Keep returns the snapshot of a namespace with a timestamp, and has it kept for some time from now on at least.
func (k *Taker) Keep(ctx context.Context, ns *topology.Namespace, timestamp hlc.Timestamp, keep time.Duration) (*Snapshot, error) {
	t := k.Topology()
	if err := t.CheckSnapshots(ns); err != nil {
		return nil, kverror.AsError(err)
	}
	now := time.Now()
	k.mu.Lock()
	s := k.mu.known[timestamp]
	k.mu.Unlock()
	if s != nil && s.namespace == ns.ID && s.until.Sub(now) >= keep {
		return s, nil
	}
	keep += UsualKeep / 2 // so that most reads need no call
	all := gathering[*replicav1.KeepResponse]{enough: func(replies map[uint64]*replicav1.KeepResponse) bool { return snapshotOf(replies) != nil }, grace: callGrace}
	for _, n := range t.Nodes {
		if k.Peers.Alive(n.Incarnation) {
			all.nodes = append(all.nodes, n.Incarnation)
		}
	}
	replies, err := all.gather(ctx, k, func(ctx context.Context, node uint64) (*replicav1.KeepResponse, error) {
		reply, err := keepImage.call(ctx, k, node, &replicav1.KeepRequest{Timestamp: uint64(timestamp), Namespace: ns.ID, KeepMs: uint64(keep.Milliseconds())})
		if err != nil && kverror.AsError(err).Reason == kverror.ReasonSnapshotGone {
			return &replicav1.KeepResponse{}, nil
		}
		return reply, err
	})
	switch {
	case err != nil && canComplete(t, replies):
		return nil, errUnreachable(ns, timestamp)
	case err != nil:
		return nil, ErrGone(ns, timestamp, "it has expired, the namespace was replaced, or its replicas have restarted or have given it up to keep disk space for writes")
	}
	s = snapshotOf(replies)
	s.Timestamp, s.namespace, s.until = timestamp, ns.ID, now.Add(keep)
	k.mu.Lock()
	defer k.mu.Unlock()
	maps.DeleteFunc(k.mu.known, func(_ hlc.Timestamp, old *Snapshot) bool { return old.until.Before(now) })
	k.mu.known[timestamp] = s
	return s, nil
}

// Forget has the next Keep ask the nodes again.
func (k *Taker) Forget(s *Snapshot) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.mu.known[s.Timestamp] == s {
		forgotten := *s
		forgotten.until = time.Now().Add(firstKeep) // while it is known, the requests that have taken it do not discard it
		k.mu.known[s.Timestamp] = &forgotten
	}
}

// snapshotOf returns the snapshot of which some nodes have images, or nil if a vnode lacks its quorum.
func snapshotOf(replies map[uint64]*replicav1.KeepResponse) *Snapshot {
	s, missing := &Snapshot{replicas: map[uint32][]uint64{}}, -1
	for node, r := range replies {
		if missing < 0 && r.GetQuorum() > 0 {
			s.Quorum, missing = int(r.GetQuorum()), int(r.GetAllVnodes())
		}
		for _, v := range r.GetVnodes() {
			s.replicas[v] = append(s.replicas[v], node)
			if len(s.replicas[v]) == s.Quorum {
				missing--
			}
		}
	}
	if missing != 0 {
		return nil
	}
	return s
}

// canComplete reports whether the nodes that have not replied may have the images that are missing.
func canComplete(t *topology.Topology, replies map[uint64]*replicav1.KeepResponse) bool {
	silent, found := 0, false
	for _, n := range t.Nodes {
		if r, replied := replies[n.Incarnation]; !replied && n.Role != topology.Reporting {
			silent++
		} else {
			found = found || len(r.GetVnodes()) > 0
		}
	}
	return silent > 0 && found || 2*silent > len(t.Nodes)
}

// ErrGone returns the error of a read of a snapshot that has ended.
func ErrGone(ns *topology.Namespace, timestamp hlc.Timestamp, why string) error {
	return gone("namespace %s no longer has the snapshot %s: %s. Read again with a new snapshot", ns.Name, timestamp, why)
}

func errUnreachable(ns *topology.Namespace, timestamp hlc.Timestamp) error {
	return kverror.Errorf(codes.Unavailable, kverror.ReasonNotEnoughReplicas,
		"too few replicas with the snapshot %s of namespace %s are available: try again, or read with a new snapshot", timestamp, ns.Name)
}
