package regions

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/test/sim/replay"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

const vnodes = 4

// cluster is a simulated cluster with a context of kvctl.
type cluster struct {
	*sim.World
	t            *testing.T
	name, config string
	client       *client.Client
	dial         func(*cli.App)
	// startBeside starts another cluster. Only spread sets it.
	startBeside func(name string, cfg sim.Config) *cluster
}

// bubble runs a test in virtual time. start starts a cluster in the network of the earlier ones.
func bubble(t *testing.T, test func(t *testing.T, start func(name string, cfg sim.Config) *cluster)) {
	bubbleIn(t, true, test)
}

func bubbleIn(t *testing.T, oneNetwork bool, test func(t *testing.T, start func(name string, cfg sim.Config) *cluster)) {
	if slow.Test(t); !replay.Inside() {
		t.Parallel()
	}
	replay.IfPossible(t, func(t *testing.T) { inBubble(t, oneNetwork, test) })
}

func inBubble(t *testing.T, oneNetwork bool, test func(t *testing.T, start func(name string, cfg sim.Config) *cluster)) {
	synctest.Test(t, func(t *testing.T) {
		var all []*cluster
		defer func() {
			for _, c := range all {
				c.client.Close()
				c.StopAll()
			}
			time.Sleep(3 * time.Minute)
		}()
		config := t.TempDir()
		test(t, func(name string, cfg sim.Config) *cluster {
			if cfg.Nodes, cfg.Orchestrators, cfg.Vnodes = cmp.Or(cfg.Nodes, 3), max(1, cfg.Orchestrators), cmp.Or(cfg.Vnodes, vnodes); oneNetwork && len(all) > 0 {
				cfg.Beside = all[len(all)-1].World
			}
			c := &cluster{World: sim.New(t, cfg), t: t, name: name, config: config}
			time.Sleep(5 * time.Second)
			c.client, c.dial, all = c.Client(), clitest.As(c.World, sim.Operator), append(all, c)
			clitest.SaveContext(t, config, name, connect.Context{Endpoints: c.Endpoints()})
			return c
		})
	})
}

// pair runs a test with two clusters that have no link yet. Their logs of changes reach back a minute.
func pair(t *testing.T, test func(t *testing.T, eu, us *cluster)) {
	bubble(t, func(t *testing.T, start func(string, sim.Config) *cluster) {
		eu, us := start("eu", sim.Config{}), start("us", sim.Config{Vnodes: 2 * vnodes})
		eu.do("namespace set default --feed 1m")
		us.do("namespace set default --feed 1m")
		test(t, eu, us)
	})
}

func (c *cluster) kvctl(line string) clitest.Ran {
	return clitest.Run(c.t, func(a *cli.App) { c.dial(a); a.ConfigDir = c.config }, append([]string{"--context", c.name}, strings.Fields(line)...)...)
}

// do runs a command that must succeed, and print some texts.
func (c *cluster) do(line string, texts ...string) string {
	c.t.Helper()
	return c.kvctl(line).Want(c.t, 0, texts...).Stdout
}

// refuses runs a command that must fail, and print some texts.
func (c *cluster) refuses(line string, texts ...string) {
	c.t.Helper()
	ran := c.kvctl(line)
	ran.Want(c.t, max(1, ran.Code), texts...)
}

// eventually repeats a command until it prints a text.
func (c *cluster) eventually(line, text string) {
	c.t.Helper()
	for began := time.Now(); ; time.Sleep(2 * time.Second) {
		ran := c.kvctl(line)
		if strings.Contains(ran.Stdout+ran.Stderr, text) {
			return
		}
		if time.Since(began) > 5*time.Minute {
			c.t.Fatalf("in %s, kvctl %s does not say %q:\n%s%s%s", c.name, line, text, ran.Stdout, ran.Stderr, c.kvctl("health").Stdout)
		}
	}
}

func (c *cluster) records(opts ...client.CallOption) map[string]client.Record {
	c.t.Helper()
	out := map[string]client.Record{}
	for r, err := range c.client.Scan(c.t.Context(), client.Range{}, opts...) {
		if err != nil {
			c.t.Fatal(err)
		}
		out[string(r.Key)] = r
	}
	return out
}

// has checks all records of the namespace default, written as "a=1 b=2".
func has(want string, clusters ...*cluster) {
	for _, c := range clusters {
		c.t.Helper()
		var got []string
		for key, r := range c.records() {
			got = append(got, key+"="+string(r.Value))
		}
		if slices.Sort(got); strings.Join(got, " ") != want {
			c.t.Errorf("%s has %v, want [%s]\n%s", c.name, got, want, c.kvctl("health").Stdout)
		}
	}
}

// dead returns how many dead records of the namespace default are on the disks.
func (c *cluster) dead() (sum uint64) {
	c.t.Helper()
	repair := adminv1.NewRepairServiceClient(c.Conn("node1"))
	for v := range c.topology().Vnodes {
		resp, err := repair.ExplainCollection(c.t.Context(), &adminv1.ExplainCollectionRequest{Target: &adminv1.ExplainCollectionRequest_Vnode{Vnode: v}})
		if err != nil {
			c.t.Fatal(err)
		}
		for _, r := range resp.GetReplicas() {
			if time.Until(hlc.Timestamp(r.GetOldestDead()).Time()) < 10*time.Minute { // else they are values that expire later
				sum += r.GetDeadRecords()
			}
		}
	}
	return sum
}

func awaitCollection(clusters ...*cluster) {
	for _, c := range clusters {
		c.t.Helper()
		for began := time.Now(); c.dead() > 0; time.Sleep(15 * time.Second) {
			if time.Since(began) > 6*time.Minute {
				c.t.Fatalf("%s keeps %d dead records\n%s", c.name, c.dead(), c.kvctl("health").Stdout)
			}
		}
	}
}

func (c *cluster) topology() *topology.Topology {
	c.t.Helper()
	resp, err := topologyv1.NewTopologyServiceClient(c.Conn("orch1")).GetTopology(c.t.Context(), &topologyv1.GetTopologyRequest{})
	top, invalid := topology.FromProto(resp.GetTopology())
	if err := cmp.Or(err, invalid); err != nil {
		c.t.Fatal(err)
	}
	return top
}

func (c *cluster) nodes() (names []string) {
	for i := range c.Endpoints() {
		names = append(names, fmt.Sprint("node", i+1))
	}
	return names
}

func (c *cluster) web() *http.Client {
	dial := c.Net.Dialer("10.9.9.9")
	return &http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, to string) (net.Conn, error) { return dial(ctx, to) }}}
}

// metric returns the sum of a metric over all nodes and labels.
func (c *cluster) metric(name string) (sum float64) {
	c.t.Helper()
	web := c.web()
	for _, node := range c.nodes() {
		resp, err := web.Get("http://" + c.Host(node) + ":7401/metrics")
		if err != nil {
			c.t.Fatal(err)
		}
		for lines := bufio.NewScanner(resp.Body); lines.Scan(); {
			if f := strings.Fields(lines.Text()); strings.HasPrefix(f[0], name) {
				value, _ := strconv.ParseFloat(f[len(f)-1], 64)
				sum += value
			}
		}
		resp.Body.Close()
	}
	return sum
}

func (c *cluster) setClocks(ahead time.Duration) {
	for _, name := range append(c.nodes(), "orch1") {
		c.SetClock(name, ahead)
	}
	time.Sleep(5 * time.Second)
}

// between calls f for each direction between the nodes of two clusters.
func between(a, b *cluster, f func(from, to string)) {
	for _, x := range a.nodes() {
		for _, y := range b.nodes() {
			f(a.Host(x), b.Host(y))
			f(b.Host(y), a.Host(x))
		}
	}
}

func cut(a, b *cluster) { between(a, b, a.Net.Cut) }

// heal returns when the link has caught up.
func heal(a, b *cluster) {
	between(a, b, a.Net.Heal)
	time.Sleep(30 * time.Second)
}

// seeds runs a test with the seeds that make sim-regions asks for, each in a process of its own.
func seeds(t *testing.T, usual int, test func(t *testing.T, seed uint64)) {
	if slow.Test(t); !replay.Inside() {
		t.Parallel()
	}
	count, _ := strconv.Atoi(os.Getenv("KVASIR_REGIONS_SEEDS"))
	first, _ := strconv.Atoi(os.Getenv("KVASIR_REGIONS_FIRST"))
	for i := range cmp.Or(count, usual) {
		seed := uint64(max(first, 1) + i)
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			if replay.Inside() {
				test(t, seed)
				return
			}
			t.Parallel()
			run := func(env ...string) (digest string) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
				defer cancel()
				out, err := replay.Command(ctx, t.Name(), seed, env...).CombinedOutput()
				if err != nil {
					t.Fatalf("%v\n%sagain: make sim-regions FIRST=%d SEEDS=1", err, out, seed)
				}
				return replay.Digest(out)
			}
			replay.Verify(t, t.Name(), run(), run)
		})
	}
}
