package applications

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
)

const (
	// namespace is database 0 of a development cluster.
	namespace  = "redis"
	firstNodes = 3
	grownNodes = 6
)

// cluster is a development cluster, which the tests change with kvctl as an operator does.
type cluster struct {
	t        *testing.T
	bin, dir string
	environ  []string
	dev      *devcluster.Cluster
	// gateway is the node that the applications connect to, at redisPort. It is not the proposer of the one partition, as for most clients.
	gateway, redisPort string
}

func startCluster(t *testing.T) *cluster {
	bin, err := programs.Today()
	must(t, err)
	c := &cluster{t: t, bin: bin, dir: filepath.Join(t.TempDir(), "cluster"), environ: programs.Environ(t)}
	port := loopback.Base(t, 10*grownNodes+10) + 10
	c.kvctl("dev", "--detach", "--playground=false", "--data", c.dir, "--nodes", strconv.Itoa(firstNodes), "--port", strconv.Itoa(port))
	c.dev, err = devcluster.Open(c.dir, devcluster.Options{BinDir: bin})
	must(t, err)
	t.Cleanup(func() {
		_, err := c.dev.Stop(context.Background())
		must(t, err)
	})
	var partition struct{ Slots []struct{ Node string } }
	c.query(&partition, "ring", "describe", "any-key", "-n", namespace)
	c.gateway = partition.Slots[1].Node
	for _, n := range c.nodes() {
		if n.Name == c.gateway {
			_, c.redisPort, err = net.SplitHostPort(n.RedisAddr)
			must(t, err)
		}
	}
	return c
}

func (c *cluster) kvctl(args ...string) []byte {
	c.t.Helper()
	var messages strings.Builder
	cmd := exec.Command(filepath.Join(c.bin, "kvctl"), append(args, "--timeout", patience.String())...)
	cmd.Env, cmd.Stderr = c.environ, &messages
	out, err := cmd.Output()
	if err != nil {
		c.t.Fatalf("kvctl %s: %v: %s%s", strings.Join(args, " "), err, out, &messages)
	}
	return out
}

func (c *cluster) query(result any, args ...string) {
	c.t.Helper()
	must(c.t, json.Unmarshal(c.kvctl(append(args, "-o", "json")...), result))
}

func (c *cluster) nodes() (nodes []devcluster.Status) {
	processes, err := c.dev.Status()
	must(c.t, err)
	for _, p := range processes {
		if p.RedisAddr != "" {
			nodes = append(nodes, p)
		}
	}
	return nodes
}

// shard converts the namespace, and drops the old copy. All bytes of the nodes then belong to the shards.
func (c *cluster) shard() {
	c.kvctl("namespace", "set", namespace, "--shards", strconv.Itoa(grownNodes))
	c.kvctl("namespace", "drop", namespace+"-before", "--yes")
}

func (c *cluster) grow() {
	for range grownNodes - firstNodes {
		c.kvctl("dev", "add", "--data", c.dir)
	}
	c.kvctl("ring", "apply", "--add", strconv.Itoa(grownNodes-firstNodes), "--yes", "--wait")
}

// killProposer kills the proposer of the lowest shard that the gateway does not run, and returns its name. The gateway stays, because
// what an application does after it has lost its connection does not depend on shards.
func (c *cluster) killProposer() string {
	var shown struct{ Shards []struct{ Proposer string } }
	c.query(&shown, "namespace", "show", namespace)
	c.t.Logf("the proposers of the shards are %v", shown.Shards)
	for _, shard := range shown.Shards {
		if shard.Proposer != c.gateway {
			must(c.t, c.dev.Kill(c.t.Context(), shard.Proposer))
			return shard.Proposer
		}
	}
	c.t.Fatalf("%s is the proposer of all shards", c.gateway)
	return ""
}

func (c *cluster) bytesOfNodes() (bytes []float64) {
	var distribution struct{ Nodes []struct{ Bytes float64 } }
	c.query(&distribution, "ring", "distribution")
	for _, n := range distribution.Nodes {
		bytes = append(bytes, n.Bytes)
	}
	return bytes
}

// sum adds up a metric without labels over all nodes.
func (c *cluster) sum(metric string) (total float64) {
	c.t.Helper()
	line := regexp.MustCompile(`(?m)^` + metric + ` (\S+)$`)
	for _, n := range c.nodes() {
		response, err := http.Get("http://" + n.AdminAddr + "/metrics")
		must(c.t, err)
		metrics, err := io.ReadAll(response.Body)
		response.Body.Close()
		must(c.t, err)
		match := line.FindSubmatch(metrics)
		if match == nil {
			c.t.Fatalf("%s has no metric %s", n.Name, metric)
		}
		value, err := strconv.ParseFloat(string(match[1]), 64)
		must(c.t, err)
		total += value
	}
	return total
}
