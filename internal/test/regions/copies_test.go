package regions

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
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
		c.cutOff(holders)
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

// mirror returns a mirror of a namespace in a region, and a function that closes it.
func (c *cluster) mirror(namespace, region string) (*client.Mirror, func()) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), 10*time.Second)
	defer cancel()
	own := c.Client(client.WithRegion(region))
	m, err := own.Mirror(ctx, client.Range{}, client.Namespace(namespace))
	if err != nil {
		own.Close()
		c.t.Fatalf("a mirror of %s in %s: %v", namespace, region, err)
	}
	return m, func() { m.Close(); own.Close() }
}

func TestWatchesWhileARegionIsAway(t *testing.T) {
	threeByThree(t, func(t *testing.T, c *cluster) {
		for name, flags := range writeQuorums {
			c.do("namespace create " + name + " --feed 1h --hints off " + flags)
			c.do("put before 1 -n " + name)
		}
		c.do("repair pause")
		holds := func(want string, mirrors ...*client.Mirror) {
			t.Helper()
			for i, m := range mirrors {
				var keys []string
				for r := range m.All() {
					keys = append(keys, string(r.Key))
				}
				if strings.Join(keys, " ") != want {
					t.Errorf("mirror %d has %v, want [%s]", i, keys, want)
				}
			}
		}
		running, stop := c.mirror("local", "eu")
		defer stop()
		cutOff, stop := c.mirror("local", "ap")
		defer stop()
		c.cutOff(c.processesIn("ap"))
		cutAt := time.Now()
		c.do("put far 1 -n local" + c.in("ap"))
		time.Sleep(30 * time.Second)
		fresh, stop := c.mirror("local", "eu")
		defer stop()
		time.Sleep(2 * time.Second)
		c.do("put near 1 -n local")
		c.do("del before -n local" + c.in("ap"))
		time.Sleep(time.Second)
		holds("before near", running, fresh)
		holds("far", cutOff)
		if running.Watermark().After(cutAt) || cutOff.Watermark().After(cutAt) || !fresh.Watermark().IsZero() {
			t.Errorf("after a cut at %s, the watermarks are %s, %s and %s", cutAt, running.Watermark(), cutOff.Watermark(), fresh.Watermark())
		}
		const why = "0 in region ap, and 2 are needed"
		if status, body := c.get("/v1/watch/local?from_start=true&in_order=true"); status != http.StatusServiceUnavailable || !strings.Contains(body, why) {
			t.Errorf("an ordered list gets %d %s", status, body)
		}
		if _, body := c.get("/v1/watch/local?from_start=true"); !strings.Contains(body, `{"kind":"listed","stalled":"too few`) {
			t.Errorf("an incomplete list is %s", body)
		}
		for _, name := range []string{"each", "home", "majority"} {
			c.do("watch --from start --until now -n "+name, "before", "the list is complete")
			c.do("backup create " + t.TempDir() + " -n " + name)
		}

		c.Join(c.processesIn("ap"))
		joinedAt := time.Now()
		for _, m := range []*client.Mirror{running, fresh, cutOff} {
			for ; m.Watermark().Before(joinedAt); time.Sleep(100 * time.Millisecond) {
				if time.Since(joinedAt) > 2*time.Minute {
					t.Fatalf("a watermark stays at %s", m.Watermark())
				}
			}
			holds("far near", m)
		}
	})
}

// get returns what the HTTP gateway of node1 sends within a few seconds.
func (c *cluster) get(path string) (status int, body string) {
	c.t.Helper()
	web := c.web()
	web.Timeout = 5 * time.Second
	resp, err := web.Get("http://" + c.Host("node1") + ":7405" + path)
	if err != nil {
		c.t.Fatal(err)
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body) // a watch ends with the timeout
	return resp.StatusCode, string(text)
}
