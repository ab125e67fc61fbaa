package client

import (
	"bytes"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// WithinNode is for Kvasir's own ports, such as that for clients of Redis. The node in the same process then coordinates gets and
// plain writes, which saves a message. After a failure, and for all other requests, the client acts as it does everywhere.
func WithinNode(node rpc.OwnNode) Option { return func(c *config) { c.own = node } }

// BeginWithinNode is for Kvasir's own ports: see WithinNode. The own node begins a write by a time or never, and no other node is
// asked. So the user of the port, who repeats the write elsewhere after that time, is not overtaken by this attempt.
func BeginWithinNode(by time.Time) CallOption { return func(c *callConfig) { c.startBy = by } }

// RepeatWithinNode is for Kvasir's own ports. It gives a write the fields since and again of the port's user: see PutRequest.
func RepeatWithinNode(since uint64, again bool) CallOption {
	return func(c *callConfig) { c.tries = tries{since: since, again: again, fixed: true} }
}

// PinWithinNode is for Kvasir's own ports. A transaction fails with the reason NAMESPACE_CHANGED once the name of its namespace belongs to
// a namespace with another identifier.
func PinWithinNode(namespaceID uint32) CallOption {
	return func(c *callConfig) { c.pinned = namespaceID }
}

// RememberWithinNode is for Kvasir's own ports, which watch for many users. A watch remembers the changes of only so many keys, and may
// deliver those of others again after a node has failed.
func RememberWithinNode(keys int) CallOption {
	return func(c *callConfig) { c.watch.maxDelivered = keys }
}

// StreamWithinNode is for Kvasir's own copies. An ordered watch holds back at most a few MiB of a transaction, and delivers a larger one as
// it arrives. If the stream breaks before the next watermark, the watch fails, and its user has to begin again at the last watermark.
func StreamWithinNode() CallOption { return func(c *callConfig) { c.watch.streams = true } }

// ScanWithinNode is for Kvasir's own copies. A scan has small pages, and its keys are in order only within a partition.
func ScanWithinNode() CallOption { return func(c *callConfig) { c.byVnodes = true } }

// doWithinNode is do for a write with a time to start by. Its user decides what follows a failure.
func (c *Client) doWithinNode(ctx context.Context, req request) (answered, error) {
	if c.cfg.own.Serve == nil {
		return answered{}, publicError(kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "this node coordinates no writes: ask a data node"), "", false)
	}
	a, err := c.sendDirect(ctx, req)
	if err != nil {
		e := kverror.AsError(err)
		return a, publicError(e, c.cfg.own.Address, req.classify(e).maybeDone)
	}
	return a, nil
}

// maxOverflowGets is how many gets take a link at once after the own node had no room for their values. Each keeps several copies of its
// value in this process, and nothing else bounds those at the client's end.
const maxOverflowGets = 4

// direct reports whether a request reaches the node at an address without a link. A large one takes a link, which bounds how many
// are under way.
func (c *Client) direct(req *request, address string) bool {
	return c.cfg.own.Serve != nil && address == c.cfg.own.Address && req.class != unmeasured && req.only == "" && req.bytes <= rpc.LargeBytes
}

// prefersOwn reports whether the own node is asked first, and without a link.
func (c *Client) prefersOwn(v *view, req *request) bool {
	own := &c.cfg.own
	return c.direct(req, own.Address) && !v.unhealthy[own.Incarnation] && !c.avoids(own.Address)
}

// sendDirect has the own node serve a request.
func (c *Client) sendDirect(ctx context.Context, req request) (answered, error) {
	replies := make(chan *kvv1.SessionReply, 1)
	call := c.message(req, c.cfg.own.Wall)
	if !req.startBy.IsZero() {
		call.StartByMs = uint64(max(1, req.startBy.Sub(c.cfg.own.Started).Milliseconds()))
	}
	c.cfg.own.Serve(ctx, call, func(r *kvv1.SessionReply) { replies <- r })
	select {
	case r := <-replies:
		if e := r.GetError(); e != nil {
			return answered{}, kverror.FromProto(e)
		}
		return c.take(r, c.cfg.own.Address, nil)
	case <-ctx.Done():
		return answered{}, kverror.AsError(ctx.Err())
	}
}

// collectorOf returns where the requests of a gateway leave their times, or nil.
func (c *Client) collectorOf(ctx context.Context) *slowlog.Collector {
	if c.cfg.own.Serve == nil {
		return nil
	}
	return slowlog.CollectorOf(ctx)
}

// reportTimes passes on the times of a request that went over a link. What the node has not accounted for was a wait for that node.
func (c *Client) reportTimes(to *slowlog.Collector, address string, took time.Duration, reply *kvv1.SessionReply) {
	if took <= max(to.Longest().Took, slowlog.Noticeable) {
		return
	}
	times, nodes := slowlog.FromMicros(reply.GetSpentUs(), reply.GetSlowest()), c.view.Load().topology.Nodes
	if i := slices.IndexFunc(nodes, func(n topology.Node) bool { return n.Address == address }); i >= 0 {
		times.AddReplica(nodes[i].Incarnation, max(took-times.Sum(), 0), 0)
	}
	to.Report(took, &times)
}

// ownNodeTimeout is how long GetWithinNode waits. Other nodes may still be asked afterwards.
const ownNodeTimeout = time.Second

// ownBytes is after how many bytes of values GetWithinNode drops further ones. Nobody knows their sizes before they are read.
const ownBytes = 4 << 20

// GetWithinNode is for Kvasir's own ports: see WithinNode. It has the own node read several keys at once, without a goroutine for
// each, and calls got with the results that Get would have. It leaves out keys whose read has failed or is late, and values
// beyond the first few MiB. The caller reads those with Get, which knows what to do about that.
func (c *Client) GetWithinNode(ctx context.Context, keys [][]byte, got func(i int, v Value, err error), opts ...CallOption) {
	v := c.view.Load()
	cc, err := c.config("Get", ofReads|withReplica, opts)
	if err != nil || len(keys) == 0 || !c.prefersOwn(v, &request{class: aGet}) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, ownNodeTimeout)
	defer cancel()
	replies, all := make([]atomic.Pointer[kvv1.SessionReply], len(keys)), make(chan struct{})
	var answers, size atomic.Int64
	for i, key := range keys {
		c.cfg.own.Serve(ctx, cc.get(bytes.Clone(key), v.topology.Epoch, c.lastTimestamp.Load()), func(r *kvv1.SessionReply) {
			if n := int64(len(r.GetGet().GetValue())); size.Add(n)-n < ownBytes {
				replies[i].Store(r)
			}
			if answers.Add(1) == int64(len(replies)) {
				close(all)
			}
		})
	}
	select {
	case <-all:
	case <-ctx.Done():
	}
	for i := range replies {
		if r := replies[i].Load(); r != nil && r.GetError() == nil {
			a, _ := c.take(r, c.cfg.own.Address, nil) // it returns no error of its own
			value, err := a.value()
			got(i, value, err)
		}
	}
}
