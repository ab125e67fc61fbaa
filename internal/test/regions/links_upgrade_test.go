package regions

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

func (c *cluster) editProgress(edit func(*replicav1.LinkProgress)) {
	in := client.Namespace(topology.LinksNamespace)
	for key := range c.records(in) {
		_, err := c.client.Update(c.t.Context(), []byte(key), func(stored []byte) ([]byte, error) {
			var state replicav1.LinkState
			if err := proto.Unmarshal(stored, &state); err != nil {
				return nil, err
			}
			for _, p := range state.Links {
				edit(p)
			}
			return proto.Marshal(&state)
		}, in)
		if err != nil {
			c.t.Fatal(err)
		}
	}
}

// A version that has pulled from its own cluster leaves progress beyond records that never came.
func TestFalseProgressOfAnEarlierVersion(t *testing.T) {
	twins(t, quick, func(t *testing.T, eu, us *cluster) {
		eu.do("link add us -n default")
		us.eventually("link ls", "running")
		us.editProgress(func(p *replicav1.LinkProgress) { p.Received = uint64(hlc.At(time.Now().Add(time.Minute).UnixMilli())) })
		time.Sleep(5 * time.Second)
		eu.do("put missed 1")
		us.refuses("link rm eu", "us lacks at least 1 record", "missed", "nothing was removed")
		us.editProgress(func(p *replicav1.LinkProgress) { p.Identified = false })
		eu.eventually("link ls", "records may be missing")
		eu.do("link reset us --keep both --yes")
		eu.do("link rm us")
		has("missed=1", eu, us)
	})
}

// The supervisor of a link checks who answers, but a node that is not upgraded yet would pull from its own cluster.
func TestALinkThatIsAddedDuringAnUpgrade(t *testing.T) {
	levels := map[string]topology.Level{"node3": topology.LevelRegions}
	mixed := sim.Config{Nodes: 3, Seed: 2, Node: func(c *node.Config) { c.Seams.Level = levels[c.Name] }}
	twinsWith(t, quick, mixed, func(t *testing.T, eu, us *cluster) {
		eu.do("put early 1")
		eu.refuses("link add us -n default", "upgrade node3")
		us.eventually("link ls", "upgrade node3")
		if got := us.records(); len(got) > 0 {
			t.Errorf("the link has begun to pull: %v", got)
		}
		us.Stop("node3")
		clear(levels)
		us.Start("node3")
		us.eventually("link ls", "running")
		eu.do("link rm us")
		has("early=1", eu, us)
	})
}
