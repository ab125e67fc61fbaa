package replica

import (
	"context"
	"time"

	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// Peers sends calls to the replicas of the cluster, this node's own included, and says which nodes are
// alive. That decides only which ones are asked, never which ones own a key.
type Peers interface {
	// Go is rpc.Link.Go.
	Go(node uint64, call *replicav1.Call, deadline time.Time, done func(*replicav1.Reply, error)) error
	Alive(node uint64) bool
}

// Send sends a call. The function that it returns waits for the reply, or until its context ends.
func Send(peers Peers, node uint64, call *replicav1.Call, deadline time.Time) (wait func(context.Context) (*replicav1.Reply, error)) {
	type answer struct {
		reply *replicav1.Reply
		err   error
	}
	answered := make(chan answer, 1)
	done := func(reply *replicav1.Reply, err error) { answered <- answer{reply, err} }
	if err := peers.Go(node, call, deadline, done); err != nil {
		done(nil, err)
	}
	return func(ctx context.Context) (*replicav1.Reply, error) {
		select {
		case a := <-answered:
			return a.reply, a.err
		case <-ctx.Done():
		}
		select { // it may have come while another reply was waited for
		case a := <-answered:
			return a.reply, a.err
		default:
			return nil, ctx.Err()
		}
	}
}
