package cutover

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// throttleInterval is how often the governor decides, and the nodes get its rate. They forget a rate after some seconds.
const throttleInterval = time.Second

// throttle runs a governor until the copier's stream ends. behind gets a value after each attempt to switch for which the copier was too slow.
func (c *copier) throttle(behind <-chan struct{}) {
	conns := c.newNodeConns()
	defer conns.close()
	defer c.note(func(s *status) { s.writeRate = 0 })
	var g governor
	for sleep(c.ctx, throttleInterval) && !mutant.On("writes-outrun-the-copier") {
		known := c.known()
		s := copierSample{at: time.Now(), lag: known.lag(), stalled: known.copier.GetStalled() != ""}
		failed := len(behind) > 0
		if g.rate > 0 || s.lag > toleratedLag || failed {
			s.written = c.sendRate(conns, uint64(g.rate))
		}
		if failed {
			<-behind
			g.lower(s, 0.5)
		} else {
			g.observe(s)
		}
		c.note(func(s *status) { s.writeRate = uint64(g.rate) })
	}
}

// sendRate gives the healthy nodes a rate, and returns the rate of writes at the busiest one. A node that fails is asked again next time.
func (c *copier) sendRate(conns nodeConns, rate uint64) float64 {
	ctx, cancel := context.WithTimeout(c.ctx, throttleInterval)
	defer cancel()
	nodes := slices.DeleteFunc(c.cfg.Running(c.cfg.State().Topology), func(n *topology.Node) bool { return !c.cfg.Healthy(n.Incarnation) })
	written := make([]float64, len(nodes)+1)
	var asking sync.WaitGroup
	for i, n := range nodes {
		conn, err := conns.to(n)
		if err != nil {
			continue
		}
		asking.Go(func() {
			r, _ := adminv1.NewCopierServiceClient(conn).Throttle(ctx, &adminv1.ThrottleRequest{NamespaceId: c.namespace, Rate: rate})
			written[i] = r.GetWritten()
		})
	}
	asking.Wait()
	return slices.Max(written)
}
