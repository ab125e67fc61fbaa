package redis_test

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// limited creates a namespace with collections, and returns a connection to it.
func (c *cluster) limited(t *testing.T, s *adminv1.NamespaceSettings) *talk {
	t.Helper()
	s.Conditional, s.Partition = new(true), new("none")
	if _, err := c.control.CreateNamespace(t.Context(), &adminv1.CreateNamespaceRequest{Name: "app", Settings: s}); err != nil {
		t.Fatal(err)
	}
	r := dial(t, c.gateways[0])
	r.becomes("+OK\r\n", "select", "app")
	return r
}

// until repeats a command until its reply begins with a prefix.
func (c *talk) until(prefix string, args ...string) string {
	c.t.Helper()
	for range 6000 {
		if reply := c.do(args...); strings.HasPrefix(reply, prefix) {
			return reply
		}
		time.Sleep(10 * time.Millisecond)
	}
	c.t.Fatalf("%.40q is never answered with %q", args, prefix)
	return ""
}

func (c *talk) infoNumber(section, field string) int {
	_, rest, _ := strings.Cut(c.do("info", section), "\n"+field+":")
	n, _ := strconv.Atoi(strings.Fields(rest)[0])
	return n
}

func TestFullNamespace(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	r, job := c.limited(t, &adminv1.NamespaceSettings{MaxBytes: new(uint64(100_000))}), strings.Repeat("j", 2000)
	r.want("+OK\r\n", "set", "n", "10")
	if refusal := r.until("-OOM", "lpush", "jobs", job); !strings.Contains(refusal, "kvctl namespace set app --max-bytes") {
		t.Errorf("the refusal does not say what to do: %s", refusal)
	}
	r.want("*4\r\n$9\r\nmaxmemory\r\n$6\r\n100000\r\n$16\r\nmaxmemory-policy\r\n$10\r\nnoeviction\r\n", "config", "get", "maxmemory*")
	reportedNearLimit := func() bool {
		status, err := c.status.GetNodeStatus(t.Context(), &adminv1.GetNodeStatusRequest{})
		return err == nil && slices.ContainsFunc(status.GetStatus().GetTroubled(), func(u *adminv1.NamespaceUse) bool { return u.GetSizeBytes() >= 100_000 })
	}
	await.Until(t, "the status has the namespace", reportedNearLimit)
	r.says("OOM", "eval", "redis.call('del', 'n') return redis.call('set', 'new', 1)", "0")
	r.want(":11\r\n", "incr", "n")
	r.want(":1\r\n", "expire", "n", "1000")
	in(t, "1", c.gateways[0]).want("+OK\r\n", "set", "k", job)
	for reply := ""; reply != "$-1\r\n"; {
		if reply = r.do("rpop", "jobs"); reply[0] != '$' {
			t.Fatalf("a pop is answered with %q", reply)
		}
	}
	r.until("+OK", "set", "new", "1")
	await.Until(t, "the status no longer has the namespace", func() bool { return !reportedNearLimit() })
	if evicted := r.infoNumber("stats", "evicted_keys"); evicted != 0 {
		t.Errorf("%d keys were evicted", evicted)
	}
}

// The keys that were written longest ago are evicted, with all their members.
func TestEviction(t *testing.T) {
	t.Parallel()
	const limit = 400_000
	c := startCluster(t, 1)
	r, value := c.limited(t, &adminv1.NamespaceSettings{MaxBytes: new(uint64(limit)), Evict: new(true)}), strings.Repeat("v", 1000)
	r.want("*2\r\n$16\r\nmaxmemory-policy\r\n$11\r\nallkeys-lrm\r\n", "config", "get", "maxmemory-policy")
	r.says("--when-full evict", "config", "set", "maxmemory-policy", "allkeys-lru")
	for i := range 250 {
		r.want(":1\r\n", "hset", "old", fmt.Sprint(i), value)
	}
	for i := range 200 {
		r.want("+OK\r\n", "set", fmt.Sprint("k", i), value)
	}
	r.until(":0", "exists", "old")
	for i := 0; r.infoNumber("memory", "used_memory") > limit*2/3; i++ {
		if time.Sleep(10 * time.Millisecond); i == 6000 {
			t.Fatal("the members still count")
		}
	}
	r.want(":200\r\n", "dbsize")
	if evicted := r.infoNumber("stats", "evicted_keys"); evicted != 1 {
		t.Errorf("%d keys were evicted, want 1", evicted)
	}
}

func TestRateLimit(t *testing.T) {
	t.Parallel()
	r := startCluster(t, 1).limited(t, &adminv1.NamespaceSettings{MaxRatePerNode: new(uint64(1))})
	r.want(":1\r\n", "lpush", "jobs", strings.Repeat("j", 900_000)) // it pays for minutes
	if reply := r.do("lpush", "jobs", "j"); !strings.HasPrefix(reply, "-TRYAGAIN") || !strings.Contains(reply, "--max-rate-per-node") {
		t.Errorf("the next command is answered with %q", reply)
	}
}

func TestSlowlog(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.set(t, map[string]string{"slow_request": "1h", topology.KeyMaxScriptTime: "50ms"})
	r := c.limited(t, &adminv1.NamespaceSettings{})
	r.becomes("*2\r\n$23\r\nslowlog-log-slower-than\r\n$10\r\n3600000000\r\n", "config", "get", "slowlog*")
	r.do("client", "setname", "worker")
	r.do("set", "quick", "1")
	r.says(topology.KeyMaxScriptTime, "eval", "while true do end", "1", "the-key", "a secret")
	r.want(":1\r\n", "slowlog", "len")
	log := r.do("slowlog", "get")
	for _, want := range []string{"*1\r\n*6\r\n", "\nEVAL\r", "\nthe-key\r", "ABORTED", "running", r.LocalAddr().String(), "\nworker\r"} {
		if !strings.Contains(log, want) || strings.Contains(log, "secret") {
			t.Errorf("the log lacks %q, or has an argument: %q", want, log)
		}
	}
	in(t, "1", c.gateways[0]).want("*0\r\n", "slowlog", "get", "-1")
	r.want("+OK\r\n", "slowlog", "reset")
	r.want(":0\r\n", "slowlog", "len")
	r.says("count should be", "slowlog", "get", "-2")
	r.says("unknown subcommand", "slowlog", "show")
}

// A write that another node coordinates has one entry, at the node of its client, which says where the time went.
func TestSlowlogAtEveryNode(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.set(t, map[string]string{"slow_request": "1ms"})
	c.limited(t, &adminv1.NamespaceSettings{MaxRatePerNode: new(uint64(100))})
	for _, gateway := range c.gateways {
		r := dial(t, gateway)
		r.becomes("+OK\r\n", "select", "app")
		r.want("+OK\r\n", "slowlog", "reset")
		for i := 0; !strings.Contains(r.do("slowlog", "get", "1"), "rate limit"); i++ {
			if r.do("set", "k", strings.Repeat("v", 40_000)); i == 500 {
				t.Fatalf("at %s: %q", gateway, r.do("slowlog", "get", "2"))
			}
		}
	}
	for _, gateway := range c.gateways {
		if log := in(t, "app", gateway).do("slowlog", "get", "-1"); strings.Contains(log, "\nput\r") {
			t.Errorf("at %s: %q", gateway, log)
		}
	}
}
