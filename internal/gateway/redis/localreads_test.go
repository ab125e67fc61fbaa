package redis_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// The simulation runs one goroutine at a time. Here, local reads run in parallel with the rounds that change their rows.
func TestLocalReadsBesideWrites(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	const clients, steps, jobs = 9, 60, 200
	c := startCluster(t, 3)
	settings := &adminv1.NamespaceSettings{Conditional: new(true), Partition: new("none"), LocalReads: new(true)}
	if _, err := c.control.CreateNamespace(t.Context(), &adminv1.CreateNamespaceRequest{Name: "local", Settings: settings}); err != nil {
		t.Fatal(err)
	}
	var talks []*talk
	for i := range clients {
		talks = append(talks, dial(t, c.gateways[i%3]))
		talks[i].becomes("+OK\r\n", "select", "local")
		talks[i].becomes("$-1\r\n", "get", "k")
	}
	talks[0].do(command("rpush", append([]string{"jobs"}, numbered("job%d"+strings.Repeat(".", 100), jobs)...))...) // several pages
	talks[0].do("mset", "a", "0", "b", "0")
	var all sync.WaitGroup
	for i, r := range talks {
		all.Go(func() {
			for step := range steps {
				r.do("lmove", "jobs", "jobs", "left", "right")
				r.do("mset", "a", fmt.Sprint(step), "b", fmt.Sprint(-step))
				r.plays(fmt.Sprintf("set own%d %d = OK", i, step), fmt.Sprintf("get own%d = %d", i, step))
				if reply := r.do("mget", "a", "b"); sumOf(reply) != 0 {
					t.Errorf("MGET finds %q", reply)
				}
				if found := strings.Count(r.do("lrange", "jobs", "0", "-1"), "job"); found != jobs {
					t.Errorf("LRANGE finds %d of %d jobs", found, jobs)
				}
			}
		})
	}
	all.Wait()
	local := 0
	for i := range c.admins {
		local += (&cluster{admins: c.admins[i:]}).metric(t, "kvasir_conditional_local_reads_total")
	}
	if t.Logf("%d reads were local", local); local == 0 {
		t.Error("no read was local")
	}
}
