// Package sentinelmode tests Sentinel mode with real processes, which can be killed and frozen.
package sentinelmode

import (
	"context"
	"net"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
)

// The distances from the first port of a node to its ports for Redis clients.
const (
	redisPort    = 4
	sentinelPort = 6
	replicaPort  = 3
)

// node is a node of a development cluster.
type node struct {
	name      string
	firstPort int
}

func (n node) port(distance int) string { return strconv.Itoa(n.firstPort + distance) }
func (n node) address(distance int) string {
	return net.JoinHostPort(devcluster.Host, n.port(distance))
}

// words returns an address as replies and events have it.
func (n node) words(distance int) string { return devcluster.Host + " " + n.port(distance) }

type cluster struct {
	*devcluster.Cluster
	t     *testing.T
	nodes []node
}

// plan chooses the ports of a cluster.
func plan(t *testing.T, nodes int) *cluster {
	c, first := &cluster{t: t}, loopback.Base(t, 10*nodes+10)+10
	for i := range nodes {
		c.nodes = append(c.nodes, node{"node" + strconv.Itoa(i+1), first + 10*i})
	}
	return c
}

// start runs kvctl dev with some further flags.
func (c *cluster) start(flags ...string) *cluster {
	t := c.t
	t.Helper()
	bin, err := programs.Today()
	must(t, err)
	dir := filepath.Join(t.TempDir(), "cluster")
	args := []string{"dev", "--detach", "--playground=false", "--data", dir, "--nodes", strconv.Itoa(len(c.nodes)), "--port", c.nodes[0].port(0)}
	kvctl := exec.Command(filepath.Join(bin, "kvctl"), append(args, flags...)...)
	kvctl.Env = programs.Environ(t)
	if out, err := kvctl.CombinedOutput(); err != nil {
		t.Fatalf("kvctl dev: %v: %s", err, out)
	}
	c.Cluster, err = devcluster.Open(dir, devcluster.Options{BinDir: bin})
	must(t, err)
	t.Cleanup(func() {
		_, err := c.Stop(context.Background())
		must(t, err)
	})
	return c
}

// roles waits until a node names a master and all other nodes as its replicas. It returns the nodes, with the master first.
func (c *cluster) roles(asked node) []node {
	c.t.Helper()
	sentinel, master := dial(c.t, asked.address(sentinelPort)), -1
	await.Until(c.t, asked.name+" names all nodes", func() bool {
		reply := sentinel.do("sentinel master mymaster")
		master = slices.IndexFunc(c.nodes, func(n node) bool { return strings.Contains(reply, " port "+n.port(redisPort)+" ") })
		return master >= 0 && strings.Contains(reply, " num-slaves "+strconv.Itoa(len(c.nodes)-1)+" ")
	})
	return slices.Concat(c.nodes[master:], c.nodes[:master])
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// client is a connection that ends the test if it breaks.
type client struct {
	t *testing.T
	*resp.Conn
}

func dial(t *testing.T, address string) *client {
	t.Helper()
	conn, err := net.Dial("tcp", address)
	must(t, err)
	t.Cleanup(func() { conn.Close() })
	return &client{t, resp.New(conn)}
}

// do sends the words of a line, and returns what read returns.
func (c *client) do(line string) string {
	c.t.Helper()
	must(c.t, c.Send(resp.Encode(strings.Fields(line)...)))
	return c.read()
}

// read returns the strings, numbers and errors of the next reply, separated by spaces.
func (c *client) read() string {
	c.t.Helper()
	reply, err := c.Receive()
	must(c.t, err)
	var words []string
	for line := range strings.SplitSeq(reply, "\r\n") {
		if line != "" && line[0] != '*' && line[0] != '$' {
			words = append(words, strings.TrimPrefix(line, ":"))
		}
	}
	return strings.Join(words, " ")
}

// says fails unless the reply to a command contains a text.
func (c *client) says(line, text string) {
	c.t.Helper()
	if reply := c.do(line); !strings.Contains(reply, text) {
		c.t.Errorf("%s is answered with %q, want %q in it", line, reply, text)
	}
}

// willSay repeats a command until its reply contains a text.
func (c *client) willSay(line, text string) {
	c.t.Helper()
	await.Until(c.t, line+" is answered with "+text, func() bool { return strings.Contains(c.do(line), text) })
}

// hears reads messages until one contains a text, and returns all of them.
func (c *client) hears(text string) (all string) {
	c.t.Helper()
	for !strings.Contains(all, text) {
		all += c.read() + "\n"
	}
	return all
}
