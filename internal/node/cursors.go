package node

import (
	"context"
	"time"

	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// cursor returns the key for a cursor that this node has given to a client of Redis, or nil.
func (d *doors) cursor(cursor uint64) []byte {
	if s := d.redis.Load(); s != nil {
		return s.Cursor(cursor)
	}
	return nil
}

// cursorPatience is how long the other nodes may take to say whose cursor it is.
const cursorPatience = time.Second

// askForCursor asks all other nodes for the key of a cursor, because a load balancer sends each command of a scan to another
// node. It returns nil if none of them has given the cursor.
func (n *Node) askForCursor(ctx context.Context, cursor uint64) []byte {
	ctx, cancel := context.WithTimeout(ctx, cursorPatience)
	defer cancel()
	deadline, _ := ctx.Deadline()
	t := n.fence.Topology()
	keys := make(chan []byte, len(t.Nodes))
	asked := 0
	for i := range t.Nodes {
		if id := t.Nodes[i].Incarnation; id != n.id.Incarnation && n.peers.Alive(id) {
			call := &replicav1.Call{Epoch: t.Epoch, Operation: &replicav1.Call_Cursor{Cursor: &replicav1.Cursor{Cursor: cursor}}}
			if n.peers.Go(id, call, deadline, func(r *replicav1.Reply, _ error) { keys <- r.GetCursor().GetKey() }) == nil {
				asked++
			}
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
