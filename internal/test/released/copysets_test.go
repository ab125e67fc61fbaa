package released

import (
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
)

// lastWithoutCopysets is the last release whose rings have many replica sets.
const lastWithoutCopysets = "2026-12-30-dae2509"

// Twelve nodes are upgraded, which moves nothing, and then converted by one plan. No request of either client library fails.
func TestConversionToCopysets(t *testing.T) {
	released, bin := buildRelease(t, lastWithoutCopysets), t.TempDir()
	replace(t, released, bin)
	c := newCluster(t, bin, filepath.Join(t.TempDir(), "data"))
	const nodes, below = 12, 10 * 4 // ports of the orchestrators
	port := loopback.Base(t, below+10*nodes) + below
	c.start("--nodes", strconv.Itoa(nodes), "--port", strconv.Itoa(port))
	c.kvctl("namespace", "create", "bench")
	c.kvctl("namespace", "create", "counters", "--conditional")
	c.kvctl("namespace", "create", "kept")
	var rows strings.Builder
	for i := range 5000 {
		fmt.Fprintf(&rows, `{"key":"%d","value":"%d"}`+"\n", i, i)
	}
	if out, err := c.run(bin, rows.String(), "import", "-", "--format", "jsonl", "-n", "kept"); err != nil {
		t.Fatalf("import: %v: %s", err, out)
	}
	kept := c.export("kept")

	today, err := client.New(t.Context(), []string{fmt.Sprintf("127.0.0.1:%d", port)})
	if err != nil {
		t.Fatal(err)
	}
	defer today.Close()
	stop := make(chan struct{})
	var loads sync.WaitGroup
	end := sync.OnceFunc(func() { close(stop); loads.Wait() })
	defer end()
	for i := range 4 {
		loads.Go(func() { write(t, today, i, stop) })
	}
	loads.Go(func() { count(t, today, stop) })
	loads.Go(func() { c.bench(released, stop) })

	sharing := func() placement.Sharing {
		var doc struct{ Sharing []placement.Sharing }
		parse(t, c.kvctl("ring", "distribution", "-o", "json"), &doc)
		if len(doc.Sharing) != 1 {
			t.Fatalf("all namespaces have N=3, and the distribution has %+v", doc.Sharing)
		}
		return doc.Sharing[0]
	}
	replace(t, buildToday(t), bin)
	before := sharing()
	c.kvctl("cluster", "roll")
	if after := sharing(); after != before || after.Pairs != 48 {
		t.Errorf("before the roll %+v, and after it %+v", before, after)
	}
	if out := c.kvctl("ring", "plan"); !strings.Contains(out, "nothing would move") {
		t.Errorf("a plan without flags:\n%s", out)
	}
	t.Log(c.kvctl("ring", "apply", "--strategy", "copysets", "--yes", "--wait"))
	if after := sharing(); after.Sets != 4 || after.Pairs != 12 {
		t.Errorf("after the conversion: %+v", after)
	}
	end()
	if after := c.export("kept"); after != kept {
		t.Errorf("the export had %d bytes, and has %d after the conversion", len(kept), len(after))
	}
}
