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

// throttle runs the job's governor until the copier's stream ends. behind gets a value when an attempt to switch finds the copier too slow.
func (c *copier) throttle(behind <-chan struct{}) {
	conns, counts, g := c.newNodeConns(), map[uint64]uint64{}, &c.governor
	defer conns.close()
	defer c.note(func(s *status) { s.writeRate = 0 })
	g.from = copierSample{} // the time between two copiers says nothing of their speed
	for !mutant.On("writes-outrun-the-copier") {
		written := c.sendRate(conns, uint64(g.rate), counts)
		known := c.known()
		g.observe(copierSample{
			at: time.Now(), lag: known.lag(), stalled: known.copier.GetStalled() != "", scanned: known.copier.GetCheckpoint().GetHorizon() != 0, written: written,
		})
		select {
		case <-behind:
			g.halve(time.Now())
		default:
		}
		c.note(func(s *status) { s.writeRate = uint64(g.rate) })
		if !sleep(c.ctx, throttleInterval) {
			return
		}
	}
}

// sendRate gives the healthy nodes a rate, and returns how much the busiest one has written since the last call. counts has what each node
// has said then. A node that fails is asked again next time.
func (c *copier) sendRate(conns nodeConns, rate uint64, counts map[uint64]uint64) (most float64) {
	ctx, cancel := context.WithTimeout(c.ctx, throttleInterval)
	defer cancel()
	nodes := slices.DeleteFunc(c.cfg.Running(c.cfg.State().Topology), func(n *topology.Node) bool { return !c.cfg.Healthy(n.Incarnation) })
	answers := make([]*adminv1.ThrottleResponse, len(nodes))
	var asking sync.WaitGroup
	for i, n := range nodes {
		conn, err := conns.to(n)
		if err != nil {
			continue
		}
		asking.Go(func() {
			answers[i], _ = adminv1.NewCopierServiceClient(conn).Throttle(ctx, &adminv1.ThrottleRequest{NamespaceId: c.namespace, Rate: rate})
		})
	}
	asking.Wait()
	for i, n := range nodes {
		if answers[i] == nil {
			continue
		}
		if before, known := counts[n.Incarnation]; known {
			most = max(most, float64(answers[i].GetWritten())-float64(before)) // a restart sets the count back
		}
		counts[n.Incarnation] = answers[i].GetWritten()
	}
	return most
}
