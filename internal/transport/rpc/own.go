package rpc

import (
	"context"
	"time"

	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// OwnNode is the node in whose process a client runs, and which it calls without a link.
type OwnNode struct {
	Incarnation uint64
	Address     string
	// Started is when its uptime was 0.
	Started time.Time
	// Wall returns its wall clock, in milliseconds since 1970.
	Wall func() int64
	// Serve serves a request for one key until the deadline of ctx. It does not wait, and calls reply once, from any goroutine. The
	// value in a reply must not be changed: the node's cache may have it.
	Serve func(ctx context.Context, call *kvv1.SessionCall, reply func(*kvv1.SessionReply))
}
