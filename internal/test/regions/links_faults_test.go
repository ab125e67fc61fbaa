package regions

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// Odd seeds have two clusters, and even ones three.
func TestLinksUnderFaults(t *testing.T) {
	seeds(t, 2, func(t *testing.T, seed uint64) {
		bubble(t, func(t *testing.T, start func(string, sim.Config) *cluster) {
			rng, names := rand.New(rand.NewPCG(seed, 0)), []string{"eu", "us", "ap"}[:3-seed%2]
			var all []*cluster
			for i, name := range names {
				c := start(name, sim.Config{Seed: seed, Nodes: []int{4, 3, 3}[i], Vnodes: vnodes << (i % 2)})
				c.setClocks([]time.Duration{0, 0, 300 * time.Millisecond, 7 * time.Second, 45 * time.Second}[rng.IntN(5)])
				c.do("namespace set default --feed 1m")
				if all = append(all, c); i > 0 {
					c.do("link add -n default " + strings.Join(names[:i], " "))
				}
			}
			load := newWorkload(t)
			defer load.stop()
			for _, c := range append(all, all...) {
				load.start(c.name, c.Client(), rng.Uint64())
			}
			for time.Since(load.began) < 6*time.Minute {
				order := rng.Perm(len(all))
				a, b := all[order[0]], all[order[1]]
				mendLink, mendNode := breakLink(rng, a, b), breakNode(rng, all[rng.IntN(len(all))])
				time.Sleep(time.Duration(rng.IntN(25)) * time.Second)
				mendNode()
				time.Sleep([]time.Duration{0, 10 * time.Second, 150 * time.Second}[rng.IntN(3)])
				mendLink()
				time.Sleep(time.Duration(rng.IntN(40)) * time.Second)
			}
			load.stop()
			time.Sleep(90 * time.Second)
			awaitCollection(all...)
			load.check(topology.Convert(all, func(c *cluster) map[string]client.Record { return c.records() })...)
		})
	})
}

func breakLink(rng *rand.Rand, a, b *cluster) (mend func()) {
	switch rng.IntN(4) {
	case 0: // the streams repeat what follows their watermarks
		between(a, b, a.Net.Reset)
		return func() { between(a, b, a.Net.Reset) }
	case 1:
		a.eventually("link pause "+b.name, "paused")
		return func() { a.eventually("link resume "+b.name, "resumed") }
	}
	cut(a, b)
	return func() { between(a, b, a.Net.Heal) }
}

func breakNode(rng *rand.Rand, c *cluster) (mend func()) {
	node := c.nodes()[rng.IntN(len(c.nodes()))]
	switch rng.IntN(5) {
	case 0:
		c.Pause(node)
		return func() { c.Resume(node) }
	case 1: // its writes reach one replica only
		c.Isolate(node)
		return func() { c.Reconnect(node) }
	case 2:
		c.Crash(node, sim.Kill)
		c.Wipe(node)
		return func() { c.Start(node); c.awaitReplacement() }
	}
	c.Crash(node, sim.PowerCut)
	return func() { c.Start(node) }
}

func (c *cluster) awaitReplacement() {
	c.t.Helper()
	for began := time.Now(); len(c.topology().Nodes) > len(c.nodes()); time.Sleep(5 * time.Second) {
		if time.Since(began) > 3*time.Minute {
			c.t.Fatalf("a node is not replaced\n%s", c.kvctl("cluster status").Stdout)
		}
	}
}
