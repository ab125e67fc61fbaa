package redis_test

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// Writers within the partitions never pause, and have no conflicts. Steps over both partitions get through nevertheless.
func TestStepsOverBusyPartitions(t *testing.T) {
	slow.Test(t)
	c := startCluster(t, 3)
	r, lists := c.partitioned(t, "tag")[0], []string{"{a}", "{b}"}
	var writers sync.WaitGroup
	var done atomic.Bool
	defer writers.Wait()
	defer done.Store(true)
	for i, list := range lists {
		r.fill("rpush", list, 300)
		w := c.dialTo(t, i+1, "tag")
		writers.Go(func() {
			for !done.Load() {
				w.says("$100\r\n", "lmove", list, list, "left", "right")
			}
		})
	}
	for moved := 1; moved <= 10; moved++ {
		r.says("$100\r\n", "lmove", "{a}", "{b}", "left", "right")
		r.do("multi")
		r.do("lrange", "{a}", "0", "-1")
		r.do("lrange", "{b}", "0", "-1")
		got := r.do("exec")
		for i := range 300 {
			if n := strings.Count(got, fmt.Sprintf("\n%-100d", i)); n != 2 {
				t.Fatalf("after %d moves, the lists have member %d %d times: %.100q", moved, i, n, got)
			}
		}
	}
}
