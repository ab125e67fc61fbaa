package redis

import (
	"context"
	"fmt"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/roster"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// This file serves CLIENT UNBLOCK.

const unblockRequest = "unblock"

// unblocking is why a wait has ended.
type unblocking struct{ withError bool }

func (unblocking) Error() string { return "the client was unblocked" }

// unblockable returns a context that CLIENT UNBLOCK can end, until the function is called.
func (c *conn) unblockable(parent context.Context) (_ context.Context, end func()) {
	ctx, cancel := context.WithCancelCause(parent)
	c.activity.unblock.Store(&cancel)
	return ctx, func() {
		c.activity.unblock.Store(nil)
		cancel(nil)
	}
}

// unblockedReply returns the reply of a command whose wait CLIENT UNBLOCK has ended, and otherwise nil.
func unblockedReply(ctx context.Context) any {
	switch context.Cause(ctx) {
	case unblocking{withError: true}:
		return engine.Error("UNBLOCKED client unblocked via CLIENT UNBLOCK")
	case unblocking{}:
		return engine.NullArray{}
	}
	return nil
}

// unblockClient needs the same permission as CLIENT KILL.
func (c *call) unblockClient() any {
	if len(c.args) > 4 {
		return errSyntax
	}
	withError := len(c.args) == 4 && strings.EqualFold(string(c.args[3]), "error")
	if len(c.args) == 4 && !withError && !strings.EqualFold(string(c.args[3]), "timeout") {
		return engine.Error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
	}
	id, ok := engine.Integer(c.args[2])
	if !ok {
		return errNotAnInteger
	}
	if err := c.cfg.Topology().NeedVersion(topology.VersionRedis8, "CLIENT UNBLOCK"); err != nil {
		return errorReply(err)
	}
	all, refused := c.askAll(&roster.Request{List: true})
	if refused != "" {
		return refused
	}
	for _, other := range all {
		if other.GetId() != id {
			continue
		}
		if refused := c.mayDisturb(other, "UnblockClient"); refused != "" {
			return refused
		}
		return c.cfg.Hub.Request(c.ctx, unblockRequest, fmt.Append(nil, id, withError))
	}
	return 0
}

// unblock handles the request, and returns 1 if the client was waiting at this node.
func (s *Server) unblock(payload []byte) int {
	var id int64
	var how unblocking
	if _, err := fmt.Sscan(string(payload), &id, &how.withError); err != nil {
		return 0
	}
	c := s.find(id)
	if c == nil {
		return 0
	}
	cancel := c.activity.unblock.Swap(nil)
	if cancel == nil {
		return 0
	}
	(*cancel)(how)
	return 1
}
