package client

import (
	"context"

	"github.com/kvasirdb/kvasir/internal/fault"
	"github.com/kvasirdb/kvasir/internal/rpc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// WithinNode is for Kvasir's own ports, such as that for clients of Redis. The node in the same process then coordinates gets and
// plain writes, which saves a message. After a failure, and for all other requests, the client acts as it does everywhere.
func WithinNode(node rpc.OwnNode) Option { return func(c *config) { c.own = node } }

// direct reports whether a request reaches the node at an address without a link. A large one takes a link, which bounds how many
// are under way.
func (c *Client) direct(req *request, address string) bool {
	return c.cfg.own.Serve != nil && address == c.cfg.own.Address && req.class != unmeasured && req.only == "" && req.bytes <= rpc.LargeBytes
}

// sendDirect has the own node serve a request.
func (c *Client) sendDirect(ctx context.Context, req request) (answered, error) {
	replies := make(chan *kvv1.SessionReply, 1)
	c.cfg.own.Serve(ctx, c.message(req), func(r *kvv1.SessionReply) { replies <- r })
	select {
	case r := <-replies:
		if e := r.GetError(); e != nil {
			return answered{}, fault.FromProto(e)
		}
		return c.take(r, c.cfg.own.Address, nil)
	case <-ctx.Done():
		return answered{}, fault.AsError(ctx.Err())
	}
}
