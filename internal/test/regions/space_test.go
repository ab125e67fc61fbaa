package regions

import (
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// A standby is refused if it does not fit. One that runs out of disk space later says so, and continues when there is space.
func TestAStandbyNeedsDiskSpace(t *testing.T) {
	bubble(t, func(t *testing.T, start func(string, sim.Config) *cluster) {
		// A node of us refuses writes below 3.2 MiB of free space, and has a reserve of 10.4 MiB.
		eu, us := start("eu", sim.Config{}), start("us", sim.Config{DiskBytes: 64 << 20})
		eu.do("namespace create orders")
		us.Crowd("node2", 8<<20)
		time.Sleep(5 * time.Second)
		eu.refuses("standby add us -n orders", "not enough disk space: node2")
		if names := us.do("namespace ls"); strings.Contains(names, "orders") {
			t.Errorf("the refused command has left a namespace:\n%s", names)
		}

		us.Uncrowd("node2")
		time.Sleep(5 * time.Second)
		eu.do("standby add us -n orders")
		us.Crowd("node2", 8<<20)
		time.Sleep(5 * time.Second)
		eu.do("put -n orders k late")
		us.eventually("standby ls", "not enough disk space: node2")
		us.do("put own taken --w all")
		us.Uncrowd("node2")
		us.eventually("get -n orders k", "late")
	})
}
