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
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// doOnOwnNode is do for a write with a time to start by. Its user decides what follows a failure.
func (c *Client) doOnOwnNode(ctx context.Context, req request) (answered, error) {
	if c.cfg.Own.Serve == nil {
		return answered{}, publicError(kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "this node coordinates no writes: ask a data node"), "", false)
	}
	a, err := c.sendDirect(ctx, req)
	if err != nil {
		e := kverror.AsError(err)
		return a, publicError(e, c.cfg.Own.Address, req.classify(e).maybeDone)
	}
	return a, nil
}

// maxOverflowGets is how many gets take a link at once after the own node had no room for their values. Each keeps several copies of its
// value in this process, and nothing else bounds those at the client's end.
const maxOverflowGets = 4

// direct reports whether a request reaches the node at an address without a link.
func (c *Client) direct(req *request, address string) bool {
	return c.cfg.Own.Serve != nil && address == c.cfg.Own.Address && req.class != unmeasured && req.only == ""
}

// prefersOwn reports whether the own node is asked first, and without a link.
func (c *Client) prefersOwn(v *view, req *request) bool {
	own := &c.cfg.Own
	return c.direct(req, own.Address) && !v.unhealthy[own.Incarnation] && !c.avoids(own.Address)
}

// sendDirect has the own node serve a request.
func (c *Client) sendDirect(ctx context.Context, req request) (answered, error) {
	replies := make(chan *kvv1.SessionReply, 1)
	call := c.message(req, c.cfg.Own.Wall)
	if !req.startBy.IsZero() {
		call.StartByMs = uint64(max(1, req.startBy.Sub(c.cfg.Own.Started).Milliseconds()))
	}
	c.cfg.Own.Serve(ctx, call, func(r *kvv1.SessionReply) { replies <- r })
	select {
	case r := <-replies:
		if e := r.GetError(); e != nil {
			return answered{}, kverror.FromProto(e)
		}
		return c.take(r, c.cfg.Own.Address, nil)
	case <-ctx.Done():
		return answered{}, kverror.AsError(ctx.Err())
	}
}

// collectorOf returns where the requests of a gateway leave their times, or nil.
func (c *Client) collectorOf(ctx context.Context) *slowlog.Collector {
	if c.cfg.Own.Serve == nil {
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

// ownNodeTimeout is how long getEach waits. Other nodes may still be asked afterwards.
const ownNodeTimeout = time.Second

// getEach implements clientopt.Reader.GetEach.
func (c *Client) getEach(ctx context.Context, namespace string, keys [][]byte, keep func(bytes int) bool, got func(i int, v Value, err error)) {
	v := c.view.Load()
	if len(keys) == 0 || !c.prefersOwn(v, &request{class: aGet}) {
		return
	}
	cc := &callConfig{Namespace: namespace}
	ctx, cancel := context.WithTimeout(ctx, ownNodeTimeout)
	defer cancel()
	replies, all := make([]atomic.Pointer[kvv1.SessionReply], len(keys)), make(chan struct{})
	var answers atomic.Int64
	for i, key := range keys {
		c.cfg.Own.Serve(ctx, getMessage(cc, bytes.Clone(key), v.topology.Epoch, c.lastTimestamp.Load()), func(r *kvv1.SessionReply) {
			if keep(len(r.GetGet().GetValue())) {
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
			a, _ := c.take(r, c.cfg.Own.Address, nil) // it returns no error of its own
			value, err := a.value()
			got(i, value, err)
		}
	}
}
