package regions

import (
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// writeQuorums has a namespace for each kind of W.
var writeQuorums = map[string]string{
	"local": "--w quorum@local --r quorum@local", "each": "--w quorum@each --r quorum@local", "home": "--w 2@eu --r 2@eu", "majority": "",
}

// A write of ap is on node3 and node6 only, and node3 is one of the dead.
func TestADeadNodeInEachRegion(t *testing.T) {
	threeByThree(t, func(t *testing.T, c *cluster) {
		for name, flags := range writeQuorums {
			c.do("namespace create " + name + " --feed 1h --hints off " + flags)
			c.do("put a before -n " + name)
		}
		c.do("repair pause")
		holders := []string{"node3", "node6"}
		c.Partition(holders)
		time.Sleep(10 * time.Second)
		c.do("put b rare -n local" + c.in("ap"))
		time.Sleep(20 * time.Second)
		for _, name := range []string{"node7", "node5", "node3"} {
			c.Crash(name, sim.Kill)
		}
		c.Join(holders)
		time.Sleep(20 * time.Second)

		dir := t.TempDir()
		c.do("backup create " + dir)
		c.do("backup restore " + dir + " -n local --as copy")
		c.do("scan -n copy --r quorum@each", "before", "rare")
		c.do("watch -n local --from 10m --until now", "before", "rare")
		for name := range writeQuorums {
			c.do("put c after -n " + name)
			c.do("watch --from start --until now -n "+name, "before", "after", "the list is complete")
		}

		far := c.startBeside("far", sim.Config{})
		far.do("namespace create local")
		c.do("link add far -n local --one-way")
		far.eventually("get b -n local", "rare")
		c.eventually("link ls", "running")
	})
}
