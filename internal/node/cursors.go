package node

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// This file passes the cursors of SCAN between nodes: see engine.Cursors.

const (
	// cursorTimeout is how long the other nodes may take to say whose cursor it is.
	cursorTimeout = time.Second
	// cursorCopies is how many other nodes keep a cursor.
	cursorCopies = 2
)

// otherLiveNodes returns them in the order of their incarnations, beginning after this node.
func (n *Node) otherLiveNodes(t *topology.Topology) (others []uint64) {
	self := n.id.Incarnation
	for i := range t.Nodes {
		if id := t.Nodes[i].Incarnation; id != self && n.peers.Alive(id) {
			others = append(others, id)
		}
	}
	slices.SortFunc(others, func(a, b uint64) int { return cmp.Compare(a-self, b-self) })
	return others
}

// shareCursor sends copies of a cursor. If they are lost together with this node, the scan begins again.
func (n *Node) shareCursor(cursor uint64, key []byte, previous uint64) {
	t := n.fence.Topology()
	others := n.otherLiveNodes(t)
	for _, id := range others[:min(len(others), cursorCopies)] {
		call := &replicav1.Call{Epoch: t.Epoch, Operation: &replicav1.Call_Cursor{Cursor: &replicav1.Cursor{Cursor: cursor, Key: key, Previous: previous}}}
		_ = n.peers.Go(id, call, time.Now().Add(cursorTimeout), func(*replicav1.Reply, error) {})
	}
}

// serveCursor serves a call of another node.
func (n *Node) serveCursor(c *replicav1.Cursor) (key []byte) {
	if len(c.GetKey()) == 0 {
		return n.gateways.cursors.Find(c.GetCursor())
	}
	n.gateways.cursors.Keep(c.GetCursor(), bytes.Clone(c.GetKey()), c.GetPrevious())
	return nil
}

// lookupCursor asks all other nodes for the key of a cursor, because a load balancer sends each command of a scan to another
// node. It returns nil if none of them knows the cursor.
func (n *Node) lookupCursor(ctx context.Context, cursor uint64) []byte {
	ctx, cancel := context.WithTimeout(ctx, cursorTimeout)
	defer cancel()
	deadline, _ := ctx.Deadline()
	t := n.fence.Topology()
	keys := make(chan []byte, len(t.Nodes))
	asked := 0
	for _, id := range n.otherLiveNodes(t) {
		call := &replicav1.Call{Epoch: t.Epoch, Operation: &replicav1.Call_Cursor{Cursor: &replicav1.Cursor{Cursor: cursor}}}
		if n.peers.Go(id, call, deadline, func(r *replicav1.Reply, _ error) { keys <- r.GetCursor().GetKey() }) == nil {
			asked++
		}
	}
	for range asked {
		select {
		case key := <-keys:
			if len(key) > 0 {
				return key
			}
		case <-ctx.Done():
			return nil
		}
	}
	return nil
}
