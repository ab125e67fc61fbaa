package released

import (
	"fmt"
	"net"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
)

// dueJobs moves jobs from a sorted set to a list, as the schedulers of queues do.
const dueJobs = `local due = redis.call('zpopmin', KEYS[1], 5)
for i = 1, #due, 2 do redis.call('rpush', KEYS[2], due[i]) end
return #due`

// Jobs pass through a sorted set and two lists at all nodes, while the cluster is upgraded. Only the new nodes chain their
// rounds. No command gets an error, no acknowledged job is lost, and none is there twice.
func TestRollUnderQueues(t *testing.T) {
	released, bin := buildRelease(t, previousRelease), t.TempDir()
	replace(t, released, bin)
	c := newCluster(t, bin, filepath.Join(t.TempDir(), "data"))
	const nodes, below = 3, 10 * 4 // ports of the orchestrators
	port := loopback.Base(t, below+10*nodes) + below
	c.start("--nodes", strconv.Itoa(nodes), "--port", strconv.Itoa(port))
	c.kvctl("namespace", "create", "queues", "--redis", "--database-0", "--one-round-trip", "off")
	for node := range nodes {
		first := &redisClient{t: t, port: port, node: node}
		for tries := 0; !strings.HasPrefix(first.try("llen", "done"), ":") && tries < 100; tries++ {
			time.Sleep(100 * time.Millisecond) // until the node knows the namespace
		}
	}

	stop := make(chan struct{})
	var loads sync.WaitGroup
	end := sync.OnceFunc(func() { close(stop); loads.Wait() })
	defer end()
	repeat := func(node int, step func(*redisClient, int)) {
		loads.Go(func() {
			conn := &redisClient{t: t, port: port, node: node}
			paced(stop, func(n int) { step(conn, n) })
		})
	}
	var acknowledged [nodes][]string
	for node := range nodes {
		repeat(node, func(conn *redisClient, n int) {
			job := fmt.Sprintf("job-%d-%d-%0200d", node, n, 0)
			if conn.do("zadd", "delayed", strconv.Itoa(n*7919%1000), job) != "" {
				acknowledged[node] = append(acknowledged[node], job)
			}
		})
		repeat(node, func(conn *redisClient, _ int) { conn.do("lmove", "ready", "done", "left", "right") })
	}
	repeat(1, func(conn *redisClient, _ int) { conn.do("eval", dueJobs, "2", "delayed", "ready") })

	replace(t, buildToday(t), bin)
	c.kvctl("cluster", "roll")
	end()

	conn := &redisClient{t: t, port: port}
	done, found := conn.do("lrange", "done", "0", "-1"), map[string]int{}
	for word := range strings.FieldsSeq(done + conn.do("lrange", "ready", "0", "-1") + conn.do("zrange", "delayed", "0", "-1")) {
		if found[word]++; found[word] == 2 && strings.HasPrefix(word, "job-") {
			t.Errorf("%.20s is there twice", word)
		}
	}
	for node, jobs := range acknowledged {
		if !strings.Contains(done, fmt.Sprintf("job-%d-", node)) {
			t.Errorf("no job of producer %d was done", node)
		}
		for _, job := range jobs {
			if found[job] == 0 {
				t.Errorf("%.20s is lost", job)
			}
		}
	}
}

// redisClient connects to the next of three nodes whenever its connection ends.
type redisClient struct {
	t          *testing.T
	port, node int
	// database is selected on each connection, unless it is empty.
	database string
	conn     *resp.Conn
}

// try returns the reply to a command, or nothing if the connection has ended.
func (c *redisClient) try(args ...string) string {
	if c.conn == nil {
		const redisPort = 4
		conn, err := net.Dial("tcp", fmt.Sprintf("127.0.0.1:%d", c.port+10*(c.node%3)+redisPort))
		if c.node++; err != nil {
			return ""
		}
		c.conn = resp.New(conn)
		c.t.Cleanup(func() { conn.Close() })
		if c.database != "" && c.do("select", c.database) == "" {
			return ""
		}
	}
	reply, err := c.conn.Do(args...)
	if err != nil {
		c.conn, reply = nil, ""
	}
	return reply
}

// do is try for a command that must not be refused.
func (c *redisClient) do(args ...string) string {
	reply := c.try(args...)
	if strings.HasPrefix(reply, "-") {
		c.t.Errorf("%s: %s", args[0], reply)
		return ""
	}
	return reply
}
