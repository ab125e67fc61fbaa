package regions

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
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
		us.editProgress(func(p *replicav1.LinkProgress) { p.Identified = false })
		eu.eventually("link ls", "records may be missing")
		us.refuses("link rm eu", "records may be missing", "nothing was removed")
		eu.do("link reset us --keep both --yes")
		eu.do("link rm us")
		has("missed=1", eu, us)
	})
}
