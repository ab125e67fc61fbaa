package view

import (
	"cmp"
	"context"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
)

// Await waits until no node is late, or until the time is over. It returns the last state that it saw, also with an error:
// the caller finds the nodes that are still late in it.
func Await(ctx context.Context, c *connect.Connection, late func(*Node) bool) (*Cluster, error) {
	last, deadline := &Cluster{}, time.Now().Add(cmp.Or(c.Settle, SettleTimeout))
	for {
		v, err := Fetch(ctx, c)
		if err == nil {
			err = AskNodes(ctx, c, v.Pick(late))
		}
		if err != nil {
			return last, err
		}
		if len(v.Pick(late)) == 0 || !time.Now().Before(deadline) || !terminal.Sleep(ctx, settlePause) {
			return v, nil
		}
		last = v
	}
}

const (
	// SettleTimeout bounds how long a change of settings waits for the nodes, settlePause is the time
	// between two checks.
	SettleTimeout = 15 * time.Second
	settlePause   = 100 * time.Millisecond
)
