package clusterlink

import (
	"cmp"
	"context"
	"iter"
	"sync"

	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

const (
	// readAhead is how many responses are received while others are being stored.
	readAhead = 8
	// batchBytes bounds a batch, but for its last response.
	batchBytes = 2 << 20
)

// batches yields the responses of a stream, and in the end an error. Responses that have had to wait become one, so a puller gets more
// efficient as it falls behind.
func batches(ctx context.Context, from *peer, r *replicav1.PullRequest) iter.Seq2[*replicav1.PullResponse, error] {
	return func(yield func(*replicav1.PullResponse, error) bool) {
		var receiver sync.WaitGroup
		defer receiver.Wait()
		ctx, end := context.WithCancelCause(ctx)
		defer end(nil)
		responses := make(chan *replicav1.PullResponse, readAhead)
		receiver.Go(func() { end(receive(ctx, replicav1.NewClusterLinkServiceClient(from.conn), r, responses)) })
		for {
			var batch *replicav1.PullResponse
			err := from.await(ctx, func(ctx context.Context) error {
				select {
				case <-ctx.Done():
				case batch = <-responses:
				}
				return context.Cause(ctx)
			})
			for err == nil && len(responses) > 0 && batch.SizeVT() < batchBytes {
				next := <-responses
				batch.Changes, batch.Gap = append(batch.Changes, next.Changes...), batch.Gap || next.Gap
				batch.Position, batch.Stalled = cmp.Or(next.Position, batch.Position), next.Stalled
			}
			if !yield(batch, err) || err != nil {
				return
			}
		}
	}
}

func receive(ctx context.Context, from replicav1.ClusterLinkServiceClient, r *replicav1.PullRequest, responses chan<- *replicav1.PullResponse) error {
	stream, err := from.Pull(ctx, r)
	for err == nil {
		var resp *replicav1.PullResponse
		if resp, err = stream.Recv(); err == nil {
			select {
			case responses <- resp:
			case <-ctx.Done():
			}
		}
	}
	return err
}
