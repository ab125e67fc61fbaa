package coordinator_test

import (
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// A read that has ended no longer counts in the memory budget. So its call to a replica that hangs must not keep its value in memory.
func TestALateReplicaKeepsNoValueInMemory(t *testing.T) {
	for name, settings := range map[string]func(*topology.NamespaceSettings){"plain": nil, "conditional": conditional} {
		t.Run(name, func(t *testing.T) {
			run(t, 3, settings, func(t *testing.T, c *cluster) {
				n, value := c.nodes[0], strings.Repeat("v", 600<<10) // the record cache has no room for it
				n.mustPut("k", value, "all")
				for _, late := range []uint64{2, 3} { // a read asks one of them first
					c.set(hanging, late)
					found, err := n.get("k", nil)
					if err != nil || string(found.GetValue()) != value {
						t.Fatalf("get: %d bytes, %v", len(found.GetValue()), err)
					}
					read := weak.Make(&found.GetValue()[0])
					synctest.Wait()
					runtime.GC()
					if read.Value() != nil {
						t.Errorf("while node %d hangs, the value stays in memory", late)
					}
					c.set(open, late)
					time.Sleep(2 * c.hangs)
				}
			})
		})
	}
}
