package access

import (
	"context"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// Tally is a tally, for tests.
type Tally struct{ t *tally }

// NewTally returns a tally.
func NewTally() Tally { return Tally{newTally()} }

// First notes an event, and reports whether it has a line of its own.
func (t Tally) First(e Event) bool { return t.t.first(seriesOf(e), time.Now()) }

// Counts returns how many lines are due, and for how many events they stand.
func (t Tally) Counts() (lines, events int) {
	for _, c := range t.t.counts() {
		lines, events = lines+1, events+int(c.more)
	}
	return lines, events
}

// May returns nil if the caller may do something in a namespace or, with Operate, to the cluster.
func (c *Caller) May(t *topology.Topology, namespace string, want topology.Rights) error {
	return c.guard.check(c, t, need{callers: withRight, right: want}, use{method: "Test", namespace: namespace})
}

// Sees is sees.
func (c *Caller) Sees(t *topology.Topology) *topology.Topology { return c.sees(t) }

// Identify is identify for a connection whose peer does not change.
func (g *Guard) Identify(ctx context.Context, peer secure.Peer, login secure.Login) *Caller {
	return g.identify(ctx, func() secure.Peer { return peer }, login)
}

// Visit is what Enter does with a caller who gets in.
func (g *Guard) Visit(ctx context.Context, c *Caller) {
	g.rememberLogin(c, g.cfg.Topology())
	g.cacheCaller(ctx, c)
}
