package regions

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/test/sim"
)

func TestMovingToAnotherCluster(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		eu.do("put old 1")
		eu.do("link add us -n default", "us", "both")
		eu.eventually("link ls", "running")
		time.Sleep(10 * time.Second) // records may arrive twice while a link begins
		copied := eu.metric("kvasir_link_records_total")
		eu.do("put a 1 --ttl 1h")
		us.do("put b 2")
		time.Sleep(time.Second)
		has("a=1 b=2 old=1", eu, us)
		us.do("health", "ok", "link eu of namespace default is running")
		if got := eu.metric("kvasir_link_records_total") - copied; got != 1 {
			t.Errorf("%v records have come for one write", got)
		}
		before := eu.metric("kvasir_link_records_total")
		eu.do("del old")
		time.Sleep(10 * time.Second)
		if eu.metric("kvasir_link_records_total") != before {
			t.Error("a write has come back to its cluster")
		}
		us.do("ttl a 2h")
		eu.do("put last 1")
		eu.do("link rm us", "removed link us")
		us.do("link ls", "no link")
		if a, b := eu.records(), us.records(); !reflect.DeepEqual(a, b) {
			t.Errorf("eu has %v, and us %v", a, b)
		}
		eu.do("put later 1")
		awaitCollection(eu, us)
		has("a=1 b=2 last=1", us)
	})
}

func TestConflicts(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		eu.do("link add us -n default --keep-conflicts 1h")
		for _, c := range []*cluster{eu, us, eu} { // one after the other
			c.do("put calm " + c.name)
			time.Sleep(time.Second)
		}
		eu.do("link pause us")
		us.eventually("link ls", "continue with kvctl link resume in cluster eu")
		eu.do("put a first")
		us.do("put b first")
		time.Sleep(time.Second)
		us.do("put a second")
		eu.do("del b")
		time.Sleep(time.Second)
		has("a=first calm=eu", eu)
		eu.refuses("link rm us", "paused", "continue with kvctl link resume us", "--force")
		eu.do("link resume us")
		time.Sleep(20 * time.Second)
		has("a=second calm=eu", eu, us)
		eu.do("health", "with 2 conflicts")
		us.do("scan -n default-conflicts", "a@eu@", "first")
		eu.do("scan -n default-conflicts", "b@us@", "first")
	})
}

// The cut lasts longer than the logs reach back, and than tombstones stay without a link.
func TestALongCut(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		eu.do("link add us -n default")
		eu.do("put gone 1")
		eu.do("put stays 1")
		time.Sleep(10 * time.Second)
		cut(eu, us)
		us.do("put gone 2")
		us.do("put new 1")
		time.Sleep(time.Second)
		eu.do("del gone")
		time.Sleep(4 * time.Minute)
		eu.do("health", "degraded", "has been cut for", "us does not answer")
		eu.do("gc explain gone", "link us")
		if age := eu.metric("kvasir_link_interrupted_seconds"); age < 200 {
			t.Errorf("the cut is said to be %v s old", age)
		}
		heal(eu, us)
		has("new=1 stays=1", eu, us)
		awaitCollection(eu, us)
		has("new=1 stays=1", eu, us)
	})
}

func TestOneWay(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		eu.do("put in/a 1")
		eu.do("put out 1")
		eu.do("link add us -n default --one-way --prefix in/", "out")
		eu.do("put in/b 1")
		us.refuses("put in/c 1", "is a copy from cluster eu")
		us.do("put own 1")
		time.Sleep(10 * time.Second)
		has("in/a=1 in/b=1 own=1", us)
		cut(eu, us)
		eu.do("del in/a")
		time.Sleep(4 * time.Minute)
		heal(eu, us)
		has("in/b=1 own=1", us)
		has("in/b=1 out=1", eu)
		awaitCollection(eu, us)
	})
}

func TestKindsOfNamespaces(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		eu.do("namespace create queues --redis")
		eu.refuses("link add us -n queues --one-way", "collections")
		eu.do("namespace create accounts --conditional")
		eu.refuses("link add us -n accounts", "is conditional", "--one-way")
		eu.refuses("link add us -n nothing", "no namespace")
		eu.refuses("link add eu -n default", "same cluster")
		eu.refuses("link add mars -n default", "no context")
		eu.refuses("link pause us", "no link us")
		if n := len(us.topology().Namespaces); n != 1 {
			t.Errorf("refused commands have left %d namespaces", n)
		}

		eu.do("incr old -n accounts")
		eu.do("link add us -n accounts --one-way")
		eu.do("incr old -n accounts")
		eu.do("put brief 1 -n accounts")
		eu.do("ttl brief 20s -n accounts")
		us.eventually("get old -n accounts", "2")
		us.eventually("get brief -n accounts", "1")
		us.eventually("get brief -n accounts", "there is no key")
		eu.refuses("namespace set accounts --feed off", "link us needs the feed")
		eu.refuses("namespace drop kvasir-links --yes", "progress of links")

		eu.do("namespace create carts --partition tag")
		eu.do("put {a}1 older -n carts")
		us.do("config set max_value_bytes 2000")
		eu.do("link add us -n carts")
		eu.do("put {a}2 -n carts " + strings.Repeat("x", 3000))
		us.eventually("get {a}2 -n carts", "xxx")
		us.eventually("scan --prefix {a} --reverse -n carts", "older")
	})
}

func TestRecordsFromBeforeTheLink(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		us.do("put a old")
		time.Sleep(time.Second)
		eu.do("del a")
		eu.refuses("link add us -n default", "recent deletions")
		awaitCollection(eu)
		eu.do("put b 1")
		eu.refuses("link add us -n default", "--keep")
		eu.do("link add us -n default --keep both")
		eu.eventually("link ls", "running")
		has("a=old b=1", eu, us)
	})
}

// Replicas that have not been compared may have writes that no feed has told of.
func TestTombstonesWaitUntilThePeerHasSettled(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		eu.do("link add us -n default")
		us.do("repair pause")
		eu.do("del a")
		time.Sleep(4 * time.Minute)
		if eu.dead() == 0 {
			t.Error("the tombstone is gone")
		}
		us.do("repair start")
		awaitCollection(eu, us)
	})
}

func TestAClockThatIsAhead(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		us.setClocks(3 * time.Minute)
		us.do("link add eu -n default --one-way --prefix us/")
		us.do("put us/a 1")
		us.do("del us/b")
		time.Sleep(10 * time.Second)
		eu.do("link ls", "the clock of us is 3m0s ahead")
		us.do("link ls", "the clock of eu is 3m0s behind")
		eu.do("put own 1")
		has("own=1", eu)
		time.Sleep(3 * time.Minute)
		has("own=1 us/a=1", eu)
	})
}

func TestAClockThatIsHoursAheadStallsTheLink(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		us.setClocks(3 * time.Hour)
		us.do("link add eu -n default --one-way")
		us.do("put a 1")
		eu.eventually("health", "holds up all later ones: check the clocks")
		us.eventually("link ls", "holds up all later ones: check the clocks")
		has("", eu)
	})
}

func TestThreeClusters(t *testing.T) {
	bubble(t, func(t *testing.T, start func(string, sim.Config) *cluster) {
		eu, us, ap := start("eu", sim.Config{}), start("us", sim.Config{Nodes: 1}), start("ap", sim.Config{Nodes: 1})
		eu.do("namespace create circle")
		eu.do("link add us -n circle --one-way")
		us.refuses("link add ap -n circle --one-way", "needs a link from eu to ap")
		eu.do("link add us -n default")
		eu.do("put a 1")
		ap.refuses("link add eu -n default", "needs a link from us to ap")
		ap.do("link add eu us -n default")
		time.Sleep(10 * time.Second)
		has("a=1", eu, us, ap)

		// One cluster is lost when only one of the others has its last writes.
		cut(ap, us)
		ap.do("put b 1")
		ap.do("del a")
		time.Sleep(10 * time.Second)
		has("b=1", eu)
		has("a=1", us) // a stream that began before ap was linked would relay them
		ap.StopAll()
		us.refuses("link rm ap", "--force")
		us.do("link rm ap --force")
		us.eventually("link ls", "eu also receives from ap")
		eu.do("link rm ap --force")
		time.Sleep(20 * time.Second)
		has("b=1", eu, us)
	})
}

func TestASwapStopsTheLink(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		eu.do("link add us -n default")
		eu.do("put a 1")
		us.do("namespace create restored")
		us.do("put deleted-long-ago 1 -n restored")
		us.do("namespace swap restored default")
		us.eventually("link ls", "namespace default was swapped")
		eu.eventually("link ls", "in us, namespace default was swapped")
		has("a=1", eu)
		us.do("namespace drop restored --yes")
		us.eventually("health", "namespace default was dropped")
		us.do("config set max_link_age 1m")
		us.eventually("link ls", "max_link_age")
		eu.refuses("link reset us", "--keep")
		eu.do("link reset us --keep ours --yes", "default-replaced-")
		eu.eventually("link ls", "running")
		has("a=1", eu, us)
	})
}

func TestALinkIsGivenUp(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		eu.do("config set max_link_age 1m")
		eu.do("link add us -n default")
		eu.do("put a 1")
		time.Sleep(10 * time.Second)
		cut(eu, us)
		eu.do("del a")
		awaitCollection(eu)
		heal(eu, us)
		eu.do("link ls", "stopped", "max_link_age")
		us.do("link ls", "kvctl link reset eu")
		has("", eu)
		us.refuses("link add eu -n default", "has stopped", "--keep")
		us.do("link reset eu --keep theirs --yes")
		us.eventually("link ls", "running")
		has("", eu, us)
	})
}

func TestAClusterThatIsSetBack(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		processes, disks := append([]string{"orch1"}, us.nodes()...), map[string]*vfs.MemFS{}
		restart := func(meanwhile func(name string)) {
			for _, name := range processes {
				us.Stop(name)
			}
			for _, name := range processes {
				meanwhile(name)
				us.Start(name)
			}
			time.Sleep(20 * time.Second)
		}
		eu.do("link add us -n default")
		eu.do("put a 1")
		us.eventually("get a", "1")
		restart(func(name string) { disks[name] = us.CopyDisk(name) })
		us.do("del a")
		us.do("put b 1")
		eu.eventually("get b", "1")

		restart(func(name string) { us.SetDisk(name, disks[name]) })
		us.eventually("link ls", "gone back to an earlier state")
		eu.eventually("link ls", "gone back to an earlier state")
		restart(us.Wipe)
		eu.eventually("link ls", "another cluster answers")
		has("b=1", eu)
		eu.do("link reset us --keep ours --yes")
		us.eventually("get b", "1")
	})
}
