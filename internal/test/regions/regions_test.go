package regions

import (
	"errors"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

const roundTrip = 40 * time.Millisecond

var regionNames = []string{"eu", "us", "ap"}

// regionOf gives the regions to nodes and orchestrators in turn, by the numbers in their names.
func regionOf(process string) string {
	number, _ := strconv.Atoi(strings.TrimLeft(process, "abcdefghijklmnopqrstuvwxyz"))
	return regionNames[(number-1)%3]
}

// spread runs a test with one cluster over three regions, which have an orchestrator each.
func spread(t *testing.T, seed uint64, nodes int, layout string, test func(t *testing.T, c *cluster)) {
	bubble(t, func(t *testing.T, start func(string, sim.Config) *cluster) {
		c := start("world", sim.Config{
			Seed: seed, Nodes: nodes, Orchestrators: 3, Redis: true,
			Node: func(cfg *node.Config) {
				cfg.Region, cfg.HTTPListen = regionOf(cfg.Name), strings.Replace(cfg.Listen, ":7400", ":7405", 1)
			},
			Orchestrator: func(cfg *orchestrator.Config) { cfg.Bootstrap.Settings.Regions = layout },
		})
		c.startBeside = start
		hosts := map[string]string{}
		for _, region := range regionNames {
			for _, name := range c.processesIn(region) {
				hosts[c.Host(name)] = region
			}
		}
		c.Net.SetLatency(func(from, to string) (base, jitter time.Duration) {
			if a, b := hosts[from], hosts[to]; a != b && a != "" && b != "" {
				return roundTrip / 2, time.Millisecond
			}
			return 100 * time.Microsecond, 100 * time.Microsecond
		})
		test(t, c)
	})
}

func threeByThree(t *testing.T, test func(t *testing.T, c *cluster)) {
	spread(t, 1, 9, "eu=3,us=3,ap=3", test)
}

const createLocal = "namespace create local --w quorum@local --r quorum@local"

func (c *cluster) processesIn(region string) []string {
	return slices.DeleteFunc(append(c.nodes(), "orch1", "orch2", "orch3"), func(name string) bool { return regionOf(name) != region })
}

// cutOff cuts processes off from the others, once the last change of the topology has had time to reach all regions.
func (c *cluster) cutOff(names []string) {
	time.Sleep(time.Second)
	c.Partition(names)
}

// in returns the flag with which kvctl is in a region.
func (c *cluster) in(region string) string {
	return " --endpoints " + c.Endpoints()[slices.Index(regionNames, region)]
}

func TestQuorumsWithPlaces(t *testing.T) {
	threeByThree(t, func(t *testing.T, c *cluster) {
		c.do(createLocal, "strong within a region")
		c.do("put a 1 -n local --trace"+c.in("us"), "W=2 of N=9", "had the write, in us", "strong in us, eventual elsewhere")
		c.do("put a 2 -n local --w quorum@each -o json", `"regions": "eu,us,ap"`, `"strength": "strong"`)
		c.do("get a -n local --r 2@ap -o json", `"regions": "ap"`, `"strength": "eventual"`)
		c.do("get a -n local --r quorum@each -o json", `"regions": "eu,us,ap"`, `"strength": "strong"`)
		c.do("ring describe a", "eu/z1", "ap/z1")
		c.refuses("put a 1 --w quorum@mars", "no such region", "eu,us,ap")
		c.refuses("put a 1 --w 4@eu", "the 3 of N=9 replicas")
		c.refuses("namespace create small --n 2 --w quorum@local", "region ap")
		c.refuses("config set regions -", "have places")
		c.do("namespace create accounts --conditional")
		c.refuses("get a -n accounts --r quorum@local", "is conditional")

		c.cutOff(c.processesIn("ap"))
		c.eventually("health", "region ap is cut off")
		if out := c.do("health"); strings.Contains(out, "is down") {
			t.Errorf("health names the nodes of the region:\n%s", out)
		}
		c.do("put a 3 -n local" + c.in("ap"))
		c.do("scan -n local"+c.in("ap"), "3")
		c.do("get a -n local", "2")
		c.refuses("put b 1 --w quorum@each", "in region ap, 0 of 3 replicas are live")
		c.refuses("put b 1"+c.in("ap"), "3 of 9 replicas are live")
		c.do("put b 1")
		c.do("incr n -n accounts", "1")
		c.do("get n -n accounts -o json", `"regions": "eu,us"`)
		c.do("put n 2 -n accounts -o json", `"regions": "eu,us"`)
		values, err := c.client.GetAll(t.Context(), [][]byte{[]byte("n"), []byte("m")}, client.Namespace("accounts"))
		if err != nil || values[0].Receipt.Regions != "eu,us" {
			t.Errorf("a get of two keys returns %+v, %v", values, err)
		}
		c.Join(c.processesIn("ap"))
		c.eventually("get a -n local", "3")
	})
}

// The other regions fall silent, and nobody has noticed yet.
func TestNothingLocalWaitsForFarRegions(t *testing.T) {
	threeByThree(t, func(t *testing.T, c *cluster) {
		c.do(createLocal + " --hints off")
		c.do("repair pause")
		c.Stop("node4")
		c.do("put stale 1 -n local")
		c.Start("node4")
		time.Sleep(5 * time.Second)
		stale, local := c.ClientOf("node4"), client.Namespace("local")
		defer stale.Close()
		c.do("put brief 1 -n local --ttl 500ms")
		c.Partition(c.processesIn("eu"))
		began := time.Now()
		v, err := stale.Get(t.Context(), []byte("stale"), local)
		_, expiring := stale.Get(t.Context(), []byte("brief"), local)
		_, put := stale.Put(t.Context(), []byte("new"), nil, local)
		_, _, scan := stale.ScanPage(t.Context(), client.Range{}, nil, local)
		if err := errors.Join(err, expiring, put, scan); err != nil || v.Receipt.Repaired == 0 || time.Since(began) >= roundTrip {
			t.Errorf("after %s of virtual time, %d replicas are repaired: %v", time.Since(began), v.Receipt.Repaired, err)
		}
	})
}

func TestAFarNodeThatHangs(t *testing.T) {
	threeByThree(t, func(t *testing.T, c *cluster) {
		c.do("namespace create each --w quorum@each --r quorum@each")
		for _, name := range c.processesIn("ap")[:3] {
			for _, command := range []string{"put a 1", "get a"} {
				c.Pause(name)
				c.do(command + " -n each --timeout 1200ms")
				c.Resume(name)
				time.Sleep(10 * time.Second)
			}
		}
	})
}

func TestAWriteCrossesOnce(t *testing.T) {
	threeByThree(t, func(t *testing.T, c *cluster) {
		const size = 500_000
		c.do("repair pause")
		copies := func(what string, want int, f func()) {
			before := c.metric("kvasir_region_bytes_total")
			f()
			if got := int(c.metric("kvasir_region_bytes_total")-before) / size; got != want {
				t.Errorf("%s crosses %d times, want %d", what, got, want)
			}
		}
		copies("a write", 2, func() { c.do("put a --w all " + strings.Repeat("x", size)) })
		c.Partition(c.processesIn("ap"))
		time.Sleep(10 * time.Second)
		c.do("put b " + strings.Repeat("x", size))
		copies("a hint", 1, func() {
			c.Join(c.processesIn("ap"))
			for _, name := range c.processesIn("ap")[:3] {
				c.eventually("get b --replica "+name+c.in("ap"), "xxx")
			}
		})
	})
}

func TestSlotsStayInTheirRegions(t *testing.T) {
	spread(t, 1, 8, "eu=2,us=2,ap=2", func(t *testing.T, c *cluster) {
		c.do("config set replace_after 20s")
		c.refuses("node drain node3 --yes", "in region ap")
		c.Crash("node4", sim.Kill)
		c.eventually("operation ls", "done")
		if top := c.topology(); top.Misplaced(top.Settings.Layout()) > 0 || top.Resolve("node4") != nil {
			t.Errorf("after a death:\n%s", c.do("ring show"))
		}
	})
}

func TestARegionThatIsCutOffIsNotDead(t *testing.T) {
	spread(t, 1, 3, "eu=1,us=1,ap=1", func(t *testing.T, c *cluster) {
		c.do("config set replace_after 20s")
		c.AddNode("node6", "z1")
		c.Start("node6")
		c.Partition(append(c.processesIn("ap"), "node6"))
		time.Sleep(time.Minute)
		c.Reconnect("node6") // a moment before the others
		time.Sleep(15 * time.Second)
		if top := c.topology(); top.HasDataOn(top.Resolve("node6").Incarnation) {
			t.Error("a spare has taken over")
		}
		c.do("events", "region ap is cut off")
		c.eventually("operation ls", "node6 takes the place of node3")
	})
}

// A write is on node1 and node4 only. node1 loses its disk while node4 is out of reach.
func TestANewcomerIsFilledFromItsRegion(t *testing.T) {
	threeByThree(t, func(t *testing.T, c *cluster) {
		c.do(createLocal + " --hints off")
		c.do("repair pause")
		holders := []string{"node1", "node4"}
		c.cutOff(holders)
		time.Sleep(5 * time.Second)
		c.do("put a 1 -n local")
		c.Crash("node1", sim.Kill)
		c.Wipe("node1")
		c.Join(holders)
		c.Net.Cut(c.Host("node1"), c.Host("node4"))
		c.Start("node1")
		c.do("repair pause node1")
		time.Sleep(time.Minute)
		reader := c.ClientOf("node1")
		defer reader.Close()
		if _, err := reader.Get(t.Context(), []byte("a"), client.Namespace("local")); errors.Is(err, client.ErrNotFound) {
			t.Error("a local read misses an acknowledged write")
		}
		c.Net.Heal(c.Host("node1"), c.Host("node4"))
		c.awaitReplacement()
		c.do("get a -n local --replica node1", "1")
	})
}

// node4 and node7 could still make local quorums of the old epoch.
func TestBarriersCountByRegion(t *testing.T) {
	threeByThree(t, func(t *testing.T, c *cluster) {
		c.do(createLocal)
		c.AddNode("node10", "z1")
		c.Start("node10")
		behind := []string{"node4", "node7"}
		c.cutOff(behind)
		time.Sleep(10 * time.Second)
		c.do("node replace node1 node10 --yes")
		c.eventually("operation show 1", "in region eu have applied")
		c.Join(behind)
		c.eventually("operation ls"+c.in("us"), "done")
	})
}

// No barrier may wait for the node that is being replaced.
func TestTheOnlyNodeOfARegionIsReplaced(t *testing.T) {
	spread(t, 1, 3, "eu=1,us=1,ap=1", func(t *testing.T, c *cluster) {
		c.do(createLocal)
		c.do("put a 1 -n local --w all")
		c.Crash("node3", sim.Kill)
		c.Wipe("node3")
		c.Start("node3")
		c.awaitReplacement()
		c.do("get a -n local"+c.in("ap"), "1")
	})
}

// Two reads of two slots in a region of four need not meet.
func TestLocalReadsDoNotGoBack(t *testing.T) {
	spread(t, 1, 10, "eu=4,us=1,ap=1", func(t *testing.T, c *cluster) {
		c.do("namespace create wide --w 3@eu --r 2@eu --hints off")
		c.do("repair pause")
		holders := []string{"node1", "node4"}
		c.cutOff(holders)
		time.Sleep(10 * time.Second)
		c.do("put a 1 -n wide --w 2@eu")
		c.refuses("get a -n wide", "in region eu, 2 of 4 replicas are live")
		c.Join(holders)
		time.Sleep(10 * time.Second)
		c.do("get a -n wide -o json", `"acknowledged": 3`)
	})
}

func TestARegionIsRebuilt(t *testing.T) {
	threeByThree(t, func(t *testing.T, c *cluster) {
		c.do(createLocal)
		c.do("put a 1 -n local --w quorum@each")
		lost := c.processesIn("ap")[:3]
		for _, name := range lost {
			c.Crash(name, sim.Kill)
			c.Wipe(name)
		}
		time.Sleep(20 * time.Second)
		c.do("recover --accept-loss --yes")
		for _, name := range lost {
			c.Start(name)
		}
		c.awaitReplacement()
		c.do("get a -n local"+c.in("ap"), "1")
	})
}

func TestAClusterGrowsIntoRegions(t *testing.T) {
	bubble(t, func(t *testing.T, start func(string, sim.Config) *cluster) {
		c := start("world", sim.Config{Node: func(cfg *node.Config) { cfg.Region = map[string]string{"z1": "eu", "far": "us"}[cfg.Zone] }})
		load := newWorkload(t)
		defer load.stop()
		load.start("eu", c.Client(), 1)
		c.refuses("config set regions eu=3,us=3", "region us has 0 data nodes")
		for _, name := range []string{"node4", "node5", "node6"} {
			c.AddNode(name, "far")
			c.Start(name)
		}
		time.Sleep(5 * time.Second)
		c.do("config set regions eu=3,us=3", "not in their regions yet")
		c.refuses("put a 1 --w quorum@local", "all slots in their regions")
		c.do("ring apply --add node4,node5,node6 --yes --wait")
		c.do("namespace set default --n 6 --wait")
		c.do("namespace set default --w quorum@local --r quorum@local --wait")
		c.do("namespace set default --n 5 --wait")
		c.do("namespace set default --w quorum@each --wait")
		c.do("namespace ls", "quorum@each", "strong")
		load.stop()
		load.check(c.records(), c.records(client.R("quorum@us")))
	})
}
