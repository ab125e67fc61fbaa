package client

import (
	"context"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// WithRegion names the region of the program, in a cluster over several regions. The client asks only nodes of that region while any of
// them answers, so that is what @local means in its quorums. Only the writes of a conditional namespace that names a region to propose
// go to that one. Default: the region of the first endpoint.
func WithRegion(name string) Option { return func(c *config) { c.Region = name } }

// regionTimeout is how long an endpoint may take to name its region.
const regionTimeout = time.Second

// findRegion checks the region of the options, or finds that of the first endpoint that names one.
func (c *Client) findRegion(ctx context.Context, t *topology.Topology) error {
	layout := t.Settings.Layout()
	if c.cfg.Region != "" && !layout.IsZero() && layout.Slots(c.cfg.Region, quorum.MaxN) == 0 {
		return invalid("region", "there is no region %q: the cluster has %s", c.cfg.Region, layout)
	}
	for i := 0; !layout.IsZero() && c.cfg.Region == "" && i < len(c.endpoints); i++ {
		if c.cfg.Region = t.RegionAt(c.endpoints[i]); c.cfg.Region == "" {
			c.cfg.Region = c.askRegion(ctx, c.endpoints[i], t.Epoch)
		}
	}
	return nil
}

// askRegion is for an endpoint that is not the address of a node, such as a load balancer. It returns "" after an error.
func (c *Client) askRegion(ctx context.Context, endpoint string, epoch uint64) string {
	conn, err := c.transport.NewConn(endpoint)
	if err != nil {
		return ""
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, regionTimeout)
	defer cancel()
	resp, _ := topologyv1.NewTopologyServiceClient(conn).GetTopology(ctx, &topologyv1.GetTopologyRequest{KnownEpoch: epoch})
	return resp.GetRegion()
}

// isFar reports whether a region is known to be another one than the client's. The cluster may have got its regions after New.
func (c *Client) isFar(t *topology.Topology, region string) bool {
	if region == "" || t.Settings.Regions == "" {
		return false
	}
	own := c.cfg.Region
	if own == "" {
		own = t.RegionAt(c.endpoints[0])
	}
	return own != "" && own != region
}

// nearOnly leaves out the candidates in other regions, unless none in the client's own may answer.
func (c *Client) nearOnly(t *topology.Topology, all []candidate) []candidate {
	far := func(o candidate) bool { return c.isFar(t, t.RegionAt(o.address)) }
	if t.Settings.Regions == "" || !slices.ContainsFunc(all, func(o candidate) bool { return o.rank < unanswering && !far(o) }) {
		return all
	}
	return slices.DeleteFunc(all, far)
}
