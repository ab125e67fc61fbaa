// Package clustermode tests cluster mode with real processes, and with the cluster clients of several languages.
package clustermode

import (
	"context"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// cluster is a development cluster whose database 0 is sharded.
type cluster struct {
	*devcluster.Cluster
	t           *testing.T
	bin         string
	environment []string
}

// startCluster starts three nodes, and has ports for a fourth.
func startCluster(t *testing.T) *cluster {
	bin, err := programs.Today()
	must(t, err)
	c, dir := &cluster{t: t, bin: bin, environment: programs.Environ(t)}, filepath.Join(t.TempDir(), "cluster")
	c.kvctl("dev", "--detach", "--playground=false", "--data", dir, "--nodes", "3", "--port", strconv.Itoa(loopback.Base(t, 50)+10))
	c.Cluster, err = devcluster.Open(dir, devcluster.Options{BinDir: bin})
	must(t, err)
	t.Cleanup(func() {
		_, err := c.Stop(context.Background())
		must(t, err)
	})
	c.kvctl("namespace", "create", "shop", "--redis", "--partition", "shards:8")
	c.kvctl("config", "set", "redis.database_0=shop")
	return c
}

func (c *cluster) kvctl(args ...string) {
	c.t.Helper()
	cmd := exec.Command(filepath.Join(c.bin, "kvctl"), args...)
	cmd.Env = c.environment
	if out, err := cmd.CombinedOutput(); err != nil {
		c.t.Fatalf("kvctl %s: %v: %s", strings.Join(args, " "), err, out)
	}
}

// ports returns the cluster ports of the nodes that run.
func (c *cluster) ports() (ports []string) {
	all, err := c.Status()
	must(c.t, err)
	for _, s := range all {
		if _, port, _ := net.SplitHostPort(s.RedisClusterAddr); port != "" && s.State == devcluster.Running {
			ports = append(ports, port)
		}
	}
	return ports
}

// ask returns the reply of a node as dump.Parse has it.
func (c *cluster) ask(port string, args ...string) any {
	c.t.Helper()
	conn, err := net.Dial("tcp", net.JoinHostPort(devcluster.Host, port))
	must(c.t, err)
	defer conn.Close()
	reply, err := resp.New(conn).Do(args...)
	must(c.t, err)
	return dump.Parse([]byte(reply))
}

// masters returns the port of the master of each shard, as a node names them.
func (c *cluster) masters(port string) (ports []string) {
	ranges, _ := c.ask(port, "cluster", "slots").([]any)
	for _, r := range ranges {
		ports = append(ports, fmt.Sprint(r.([]any)[2].([]any)[1]))
	}
	return ports
}

// awaitMasters waits until all nodes name the same masters, all of which run. The newest node has to be one of them.
func (c *cluster) awaitMasters() {
	c.t.Helper()
	await.Until(c.t, "the nodes name the same masters", func() bool {
		time.Sleep(pause)
		ports := c.ports()
		named := c.masters(ports[0])
		agree := !slices.ContainsFunc(ports, func(port string) bool { return !slices.Equal(c.masters(port), named) })
		allRun := !slices.ContainsFunc(named, func(port string) bool { return !slices.Contains(ports, port) })
		return agree && allRun && len(named) == 8 && slices.Contains(named, ports[len(ports)-1])
	})
}

// oldestMaster returns the name of the first node that is a master.
// REQUIRES: all nodes run.
func (c *cluster) oldestMaster() string {
	ports := c.ports()
	masters := c.masters(ports[0])
	return fmt.Sprint("node", 1+slices.IndexFunc(ports, func(port string) bool { return slices.Contains(masters, port) }))
}

// check runs redis-cli --cluster check.
func (c *cluster) check(keys int) {
	c.t.Helper()
	ports := c.ports()
	out, err := exec.Command("redis-cli", "--cluster", "check", net.JoinHostPort(devcluster.Host, ports[0])).CombinedOutput()
	counts := fmt.Sprintf("[OK] %d keys in %d masters.", keys, len(ports))
	for _, want := range []string{counts, "[OK] All nodes agree about slots configuration.", "[OK] All 16384 slots covered."} {
		if err != nil || !strings.Contains(string(out), want) {
			c.t.Fatalf("redis-cli --cluster check: %v: want %q in\n%s", err, want, out)
		}
	}
}

var getCalls = regexp.MustCompile(`cmdstat_get:calls=(\d+)`)

// gets returns how many GET commands each node has served.
func (c *cluster) gets() map[string]int {
	counts := map[string]int{}
	for _, port := range c.ports() {
		counts[port] = 0
		if found := getCalls.FindStringSubmatch(c.ask(port, "info", "commandstats").(string)); found != nil {
			counts[port], _ = strconv.Atoi(found[1])
		}
	}
	return counts
}

// masterOf returns the master of a key, given those of the shards.
func masterOf(masters []string, key string) string {
	return masters[partition.KeySlot([]byte(key))*len(masters)/partition.Slots]
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
