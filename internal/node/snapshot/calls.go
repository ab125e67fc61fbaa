package snapshot

import (
	"context"
	"time"

	"google.golang.org/grpc"

	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// method is one of the service for images, at this node and at others.
type method[Q, R any] struct {
	own    func(*Images, context.Context, Q) (R, error)
	remote func(replicav1.ImageServiceClient, context.Context, Q, ...grpc.CallOption) (R, error)
}

func methodOf[Q, R any](own func(*Images, context.Context, Q) (R, error), remote func(replicav1.ImageServiceClient, context.Context, Q, ...grpc.CallOption) (R, error)) method[Q, R] {
	return method[Q, R]{own, remote}
}

var (
	captureImage = methodOf((*Images).Capture, replicav1.ImageServiceClient.Capture)
	releaseImage = methodOf((*Images).Release, replicav1.ImageServiceClient.Release)
	lookUpImage  = methodOf((*Images).Lookup, replicav1.ImageServiceClient.Lookup)
	listParents  = methodOf((*Images).ListParents, replicav1.ImageServiceClient.ListParents)
	publishImage = methodOf((*Images).Publish, replicav1.ImageServiceClient.Publish)
	keepImage    = methodOf((*Images).Keep, replicav1.ImageServiceClient.Keep)
	discardImage = methodOf((*Images).Discard, replicav1.ImageServiceClient.Discard)
)

func (m method[Q, R]) call(ctx context.Context, k *Taker, node uint64, request Q) (R, error) {
	if node == k.Self {
		return m.own(k.Images, ctx, request)
	}
	return m.remote(replicav1.NewImageServiceClient(k.Peers.Conn(node)), ctx, request)
}

// callTimeout bounds a call that nobody waits for any longer.
const callTimeout = 5 * time.Second

// gathering says how long to wait for the replies of several nodes.
type gathering[R any] struct {
	nodes []uint64
	// enough reports whether the replies so far would do. The other nodes then get grace, and as much time again as has passed.
	enough func(map[uint64]R) bool
	grace  time.Duration
}

// gather calls all nodes at once, and returns the replies. The error is nil if these are enough.
func (g gathering[R]) gather(ctx context.Context, k *Taker, call func(ctx context.Context, node uint64) (R, error)) (map[uint64]R, error) {
	type reply struct {
		node  uint64
		value R
		err   error
	}
	began, arrivals := time.Now(), make(chan reply, len(g.nodes))
	for _, node := range g.nodes {
		k.workers.Go(func() {
			ctx, cancel := context.WithTimeout(k.running, callTimeout) // a late node still has to end its hold
			defer cancel()
			value, err := call(ctx, node)
			arrivals <- reply{node, value, err}
		})
	}
	replies, failure := map[uint64]R{}, errTooFewMembers
	var graceOver <-chan time.Time
	for range g.nodes {
		select {
		case <-ctx.Done():
			if graceOver == nil {
				return replies, errLateMembers
			}
			return replies, nil
		case <-graceOver:
			return replies, nil
		case r := <-arrivals:
			if r.err != nil {
				failure = k.describe(r.node, r.err)
				continue
			}
			replies[r.node] = r.value
		}
		if graceOver == nil && g.enough(replies) {
			graceOver = time.After(g.grace + time.Since(began))
		}
	}
	if graceOver == nil {
		return replies, failure
	}
	return replies, nil
}
