package applications

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/await"
)

// No application sees an error or loses a unit of work while its namespace is sharded, the cluster grows from three to six nodes, and a
// proposer is killed. Afterwards each node has its share of the bytes.
func TestApplicationsWhileTheClusterGrows(t *testing.T) {
	list := chosen(t)
	c := startCluster(t)
	all := startAll(t, list, c.redisPort)
	stop := keepBusy(t, all)
	step := func(name string, change func()) {
		began := time.Now()
		change()
		took := time.Since(began)
		awaitProgress(t, all)
		t.Logf("%s took %.0f s; units so far: %s", name, took.Seconds(), progress(all))
	}
	var killed string
	step("sharding", c.shard)
	step("growing", c.grow)
	step("killing a proposer", func() { killed = c.killProposer() })
	stop()
	for _, r := range all {
		if err := r.checkAll(); err != nil {
			t.Error(err)
		}
	}

	c.kvctl("dev", "start", killed, "--data", c.dir)
	// The nodes estimate their sizes in the background.
	var last []float64
	await.Until(t, "each node has its share of the bytes within a quarter", func() bool {
		time.Sleep(time.Second)
		bytes := c.bytesOfNodes()
		if !slices.Equal(bytes, last) {
			t.Logf("bytes of the nodes: %.0f", bytes)
		}
		last = bytes
		return len(bytes) == grownNodes && evenWithinAQuarter(bytes)
	})
}

// awaitProgress returns when each application has completed units that began after the call.
func awaitProgress(t *testing.T, all []*running) {
	var wanted []int64
	for _, r := range all {
		wanted = append(wanted, r.units.Load()+3*clients)
	}
	for i, r := range all {
		await.Until(t, r.name+" makes progress", func() bool { return t.Failed() || r.units.Load() >= wanted[i] })
	}
	if t.Failed() {
		t.FailNow()
	}
}

func progress(all []*running) string {
	var counts []string
	for _, r := range all {
		counts = append(counts, fmt.Sprint(r.name, " ", r.units.Load()))
	}
	return strings.Join(counts, ", ")
}

func evenWithinAQuarter(values []float64) bool {
	var share float64
	for _, value := range values {
		share += value / float64(len(values))
	}
	return share > 0 && !slices.ContainsFunc(values, func(value float64) bool { return math.Abs(value-share) > share/4 })
}

// The applications have the same results at full speed in one partition and in shards. The test prints what a unit of work costs the three
// nodes. It asserts nothing about these costs, which depend on the machine.
func TestApplicationsBeforeAndAfterSharding(t *testing.T) {
	list := chosen(t)
	c := startCluster(t)
	all := startAll(t, list, c.redisPort)
	before := c.measure(all)
	c.shard()
	after := c.measure(all)
	table := "| application | unit | ms of CPU in one partition | in shards | ratio | transactions across shards for each unit |\n|---|---|--:|--:|--:|--:|\n"
	for i, r := range all {
		table += fmt.Sprintf("| %s | %s | %.1f | %.1f | %.1f | %.2f |\n",
			r.name, r.unit, before[i].cpuMillis, after[i].cpuMillis, after[i].cpuMillis/before[i].cpuMillis, after[i].crossShardTransactions)
		if err := r.checkAll(); err != nil {
			t.Error(err)
		}
	}
	t.Log("\n" + table)
}

// cost is what all nodes together spend on one unit of work.
type cost struct {
	cpuMillis              float64
	crossShardTransactions float64
}

// measure runs a batch of each application in turn. It subtracts the CPU time that the nodes need while all applications are idle, because
// that part grows with the duration of a batch, and so with the other load of the machine.
func (c *cluster) measure(all []*running) (costs []cost) {
	const (
		cpuSeconds   = "process_cpu_seconds_total"
		transactions = "kvasir_conditional_cross_shard_batch_size_count"
	)
	for _, r := range all {
		must(c.t, r.work(clients)) // fills the caches, also after a conversion
	}
	began, cpuBefore := time.Now(), c.sum(cpuSeconds)
	time.Sleep(5 * time.Second)
	idleCores := (c.sum(cpuSeconds) - cpuBefore) / time.Since(began).Seconds()
	c.t.Logf("idle, the nodes use %.2f cores", idleCores)
	for _, r := range all {
		began, transactionsBefore, cpuBefore := time.Now(), c.sum(transactions), c.sum(cpuSeconds)
		must(c.t, r.work(r.batch))
		cpu := c.sum(cpuSeconds) - cpuBefore
		took := time.Since(began).Seconds()
		c.t.Logf("%s: %d units took %.1f s, and %.2f s of CPU", r.name, r.batch, took, cpu)
		costs = append(costs, cost{
			cpuMillis:              1000 * (cpu - idleCores*took) / float64(r.batch),
			crossShardTransactions: (c.sum(transactions) - transactionsBefore) / float64(r.batch),
		})
	}
	return costs
}
