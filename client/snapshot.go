package client

import (
	"context"
	"fmt"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Snapshot names one state of a conditional namespace, with whole transactions. It is a timestamp, and can be passed to other clients. The
// zero value stands for no snapshot.
type Snapshot uint64

// String returns a text such as "1767225600000.1025", which ParseSnapshot reads.
func (s Snapshot) String() string { return hlc.Timestamp(s).String() }

// ParseSnapshot is the inverse of Snapshot.String.
func ParseSnapshot(text string) (Snapshot, error) {
	var millis int64
	var counter uint16
	_, err := fmt.Sscanf(text, "%d.%d", &millis, &counter)
	s := Snapshot(hlc.At(millis)) + Snapshot(counter)
	if err != nil || s == 0 || s.String() != text {
		return 0, invalid("snapshot", "%.100q is not the timestamp of a snapshot: want one such as 1767225600000.1025", text)
	}
	return s, nil
}

// At makes Get, GetAll, Scan, ScanPage, Redis and reports read a snapshot instead of the present state. If the snapshot is no longer kept,
// their errors match ErrSnapshotGone.
func At(s Snapshot) CallOption { return func(c *callConfig) { c.Snapshot = uint64(s) } }

// NoSnapshot makes Scan and reports read each record as it is when they reach it. That takes less time to begin, and does not depend on
// nodes that keep a snapshot. It makes a Mirror change key by key. Either way, the records may have parts of transactions.
func NoSnapshot() CallOption { return func(c *callConfig) { c.NoSnapshot = true } }

// Snapshot takes a snapshot of a conditional namespace. It has every write that was acknowledged before. The cluster keeps it for keep, which
// is at most 24 hours, and for at least a minute after each read. With the option At, Snapshot keeps an existing one for longer instead.
// It also uses the option Namespace.
func (c *Client) Snapshot(ctx context.Context, keep time.Duration, opts ...CallOption) (Snapshot, error) {
	cc, err := c.config("Snapshot", ofRanges|withSnapshot, opts)
	if err != nil {
		return 0, err
	}
	a, err := c.do(ctx, request{method: "Snapshot", namespace: cc.Namespace, retry: true, make: func(epoch, token uint64) *kvv1.SessionCall {
		return &kvv1.SessionCall{Request: &kvv1.SessionCall_Snapshot{Snapshot: &kvv1.SnapshotRequest{
			Namespace: cc.Namespace, Snapshot: cc.Snapshot, KeepMs: uint64(max(keep, 0).Milliseconds()), Token: token, Epoch: epoch,
		}}}
	}})
	if err != nil {
		return 0, err
	}
	return Snapshot(a.reply.GetSnapshot().GetSnapshot()), nil
}

// keepAliveEvery leaves time for two more attempts within the minute for which a snapshot is kept.
const keepAliveEvery = 15 * time.Second

// keepAlive keeps the snapshot that some options name, until ctx ends. So the reader may take any time between two pages.
func (c *Client) keepAlive(ctx context.Context, opts ...CallOption) {
	ticker := time.NewTicker(keepAliveEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			_, _ = c.Snapshot(ctx, 0, opts...) // the next read reports a snapshot that is lost
		}
	}
}
