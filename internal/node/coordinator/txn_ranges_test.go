package coordinator_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// One transaction has found a range empty, and writes a note far away. Before its lock arrives there, another one finds no note, and writes
// into the range. If both committed, each would have to come before the other.
func TestRangesAreCheckedAfterAllOtherLocks(t *testing.T) {
	settings := func(s *topology.NamespaceSettings) { conditional(s); byPrefix(s); s.N = ptr(3) }
	run(t, 6, settings, func(t *testing.T, c *cluster) {
		upgraded, _, err := c.state.Apply(&topologyv1.Command{Level: uint32(topology.VersionConditions)})
		if err != nil {
			t.Fatal(err)
		}
		c.state = upgraded
		c.publish()
		prefixes := map[uint32]string{}
		for i := range 200 {
			prefix := fmt.Sprint(i, "/")
			prefixes[c.state.Topology.VnodeOf(c.state.Topology.NamespaceByID(1), []byte(prefix))] = prefix
		}
		holds, note := prefixes[0], prefixes[3]+"note" // on the first three nodes, and on the others
		for _, to := range []uint64{4, 5, 6} {
			c.ways[[2]uint64{1, to}] = slowly
		}

		other := make(chan error)
		time.AfterFunc(20*time.Millisecond, func() {
			_, err := c.nodes[3].commit(checkOf(note, &kvv1.Condition{When: &kvv1.Condition_Absent{Absent: true}}), putOf(holds+"1", "v"))
			other <- err
		})
		empty := &kvv1.RangeUnchanged{End: []byte(holds + "9"), Digest: caspaxos.NewRangeDigest().Sum()}
		_, err = c.nodes[0].commit(putOf(note, "v"), checkOf(holds, &kvv1.Condition{When: &kvv1.Condition_RangeUnchanged{RangeUnchanged: empty}}))
		if otherErr := <-other; otherErr != nil || err == nil || kverror.AsError(err).Reason != kverror.ReasonConditionFailed {
			t.Errorf("the transaction with the range: %v; the other one: %v", err, otherErr)
		}
	})
}
