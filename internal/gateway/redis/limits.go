package redis

import (
	"errors"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

// commandBytes is how much memory a command, script or transaction may take.
func (s *Server) commandBytes() int { return s.cfg.Topology().Settings.CommandBytes(s.cfg.MemoryBytes) }

// mostBytes returns how many bytes a command may have, and the settings that raise that. What a value or a batch may have is checked later.
func (c *conn) mostBytes() (bytes int, settings string) {
	c.locate()
	s := &c.located.Settings
	most := 2*max(s.ValueBytes(c.located.Namespace(c.namespace)), s.MaxBatchBytes) + rpc.LargeBytes
	if c.caller != nil && c.hasCollections() && c.commandBytes()/4 > most {
		return c.commandBytes() / 4, topology.KeyMaxCommandBytes
	}
	return most, "max_value_bytes or max_batch_bytes"
}

// reserve counts bytes that a connection keeps of commands that cannot run yet, or of a long reply, or reports that the node has no room for them. All
// connections share as much as one command may take.
func (s *Server) reserve(bytes int) bool {
	if s.reserved.Add(int64(bytes)) > int64(s.commandBytes()) {
		s.release(bytes)
		return false
	}
	return true
}

func (s *Server) release(bytes int) { s.reserved.Add(-int64(bytes)) }

// reservation is memory that Server.reserve has counted, for something that grows.
type reservation struct {
	server *Server
	bytes  int
}

// resize reports whether the node has room for a new size. Shrinking always succeeds.
func (r *reservation) resize(bytes int) bool {
	if bytes < r.bytes {
		r.server.release(r.bytes - bytes)
	} else if bytes > r.bytes && !r.server.reserve(bytes-r.bytes) {
		return false
	}
	r.bytes = bytes
	return true
}

// admitReply is rpc.GatewayConn.Reply, and endReply must follow it. The reply of a large command would never fit into what all others
// share, so it counts with reserve.
func (c *conn) admitReply(bytes int, repeatable bool) bool {
	switch {
	case bytes <= engine.SmallBytes:
		return c.transport.Reply(bytes, repeatable)
	case repeatable:
		return c.reserve(bytes)
	}
	c.reserved.Add(int64(bytes))
	return true
}

func (c *conn) endReply(bytes int) {
	if bytes <= engine.SmallBytes {
		c.transport.Written(bytes)
	} else {
		c.release(bytes)
	}
}

// limitSettings are the limits that an operator can raise. Their refusals name them.
var limitSettings = []string{topology.KeyMaxCommandBytes, topology.KeyMaxCommandTime, topology.KeyMaxScriptTime, "max_value_bytes", "max_partition_bytes", "max-bytes"}

// abortLimits are those of them at which a command is ended while it runs.
var abortLimits = limitSettings[:3]

// failure returns the reply for the error of a command, and reports the error if Redis would have served the command.
func (c *call) failure(err error) engine.Error {
	reply := errorReply(err)
	e, ofClient := errors.AsType[*client.Error](err)
	if ofClient && (e.Is(client.ErrInvalidArgument) || e.Reason == kverror.ReasonValueTooLong) || asError(err).Code == codes.InvalidArgument || strings.HasPrefix(string(reply), "OOM") {
		return c.reported(reply)
	}
	return reply
}

// reported logs and counts a refusal, and returns it. Many libraries hide errors, or repeat the command for ever, so an operator may learn of
// it in no other way.
func (c *call) reported(refusal engine.Error) engine.Error {
	limit := "other"
	if i := slices.IndexFunc(limitSettings, func(name string) bool { return strings.Contains(string(refusal), name) }); i >= 0 {
		limit = limitSettings[i]
	}
	c.aborted = slices.Contains(abortLimits, limit)
	if c.metrics.refusals.WithLabelValues(limit).Inc(); c.refusalLog.Allow() {
		attrs := []any{"namespace", c.namespace, "address", c.transport.RemoteAddr(), "reason", string(refusal)}
		if c.def != nil {
			attrs = append(attrs, "command", c.def.Name)
		}
		if c.script != "" {
			attrs = append(attrs, "script", c.script)
		}
		c.cfg.Logger.Warn("refused a command of a Redis client", attrs...)
	}
	return refusal
}
