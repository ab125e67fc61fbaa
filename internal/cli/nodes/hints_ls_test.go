package nodes_test

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func TestHintsLs(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testHintsLs)
}

func testHintsLs(t *testing.T, f *clitest.Cluster) {
	f.Run("hints", "ls").Want(t, 0, "node3")
	f.Run("namespace", "create", "orders").Want(t, 0)
	f.Crash("node3", sim.Kill)
	time.Sleep(10 * time.Second)
	c := f.ClientOf("node1") // which keeps the hints of what it coordinates
	defer c.Close()
	for i := range 20 {
		if _, err := c.Put(t.Context(), fmt.Append(nil, "k", i), []byte("v"), client.Namespace([]string{"default", "orders"}[i/15])); err != nil {
			t.Fatal(err)
		}
	}
	f.Run("namespace", "drop", "orders", "--yes").Want(t, 0)
	clitest.AlterOf(f, "node1", func(r *adminv1.ListHintsResponse) error {
		r.Dropped, r.Expired = 12, 3
		for _, g := range r.GetGroups() { // the node notes them a moment after the writes
			g.OldestMs = r.GetSampledAtMs() - 1500
		}
		return nil
	})
	f.Golden("hints-ls", f.Run("hints", "ls").Want(t, 0, "node3: ").Stdout)
	f.Golden("hints-ls-target-json", f.Run("hints", "ls", "node1", "--target", "#3", "-o", "json").Want(t, 0).Stdout)
	f.Run("hints", "ls", "nobody").Want(t, 3, "nobody")
	f.Run("hints", "ls", "--target", "nobody").Want(t, 3, "nobody")
	f.Run("hints", "ls", "node1", "node2").Want(t, 2, "unexpected argument")
	// A node that does not answer is named; the others are listed.
	r := f.Run("hints", "ls", "-o", "json").Want(t, 0, "node3: ", " refuses connections")
	var docs []any
	if err := json.Unmarshal([]byte(r.Stdout), &docs); err != nil || len(docs) != 2 {
		t.Errorf("%d nodes are listed, %v", len(docs), err)
	}
	f.Run("hints", "ls", "node3").Want(t, 4, "node3")
}
