package regions

import (
	"testing"
	"time"
)

func TestBackupOfTheReachableRegions(t *testing.T) {
	threeByThree(t, func(t *testing.T, c *cluster) {
		target := t.TempDir() + c.in("eu")
		c.do(createLocal + " --feed 1h")
		c.do("put before 1 -n local")
		c.do("backup create " + target)
		c.Partition(c.processesIn("ap"))
		time.Sleep(20 * time.Second)
		for _, region := range regionNames {
			c.do("put " + region + " 1 -n local" + c.in(region))
		}
		c.do("del before -n local" + c.in("us"))
		c.refuses("backup create "+target, "of 1 namespace", "is incomplete: namespace local", "--reachable")
		const marked = "has namespace local only as it was in eu and us"
		c.do("backup create --reachable "+target, "of 2 namespaces", marked)
		c.do("backup ls "+target, "local (FAILED)", "local (only eu and us)")
		c.refuses("restore -n local --file - "+target, `"eu"`, `"us"`, "wrote 2 records", marked)
		c.do("backup delete --keep 1 "+target, "deleted 1 backup ")
		c.refuses("restore -n local --at latest --file - "+target, `"before"`, "later writes of some regions")
	})
}
