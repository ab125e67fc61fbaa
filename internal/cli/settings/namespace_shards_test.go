package settings_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func TestFormsOfTheFlagShards(t *testing.T) {
	inShell(t, func(t *testing.T, s shell) {
		for line, want := range map[string]string{
			"a --shards 4": "redis, 4 shards", "--shards 4 b": "redis, 4 shards", "c --shards=4": "redis, 4 shards", "--shards 3 7": "redis, 3 shards",
			"d --shards": "redis, 6 shards", "--shards e": "redis, 6 shards", "8 --shards --ttl 1h": "redis, 6 shards", "f --shards auto": "redis, 6 shards",
			"g --shards 1": "all keys share one partition",
		} {
			s.kvctl("namespace create "+line, 0, want, "kept for 10 m")
		}
		epoch := s.Topology().Epoch
		for line, want := range map[string]string{
			"a --shards 0": "bad number of shards 0: want 1 to 256", "a --shards 257": "want 1 to 256", "a --shards=x": "want 1 to 256",
			"a --shards many": `bad number of shards "many"`, "a --shards -2": "bad number of shards -2", "--shards 8": "NAME is missing",
			"a --shards 4 5": "unexpected argument", "a --shards 4 --partition tag": "cannot be combined with --partition",
			"a --shards --conditional=false": "cannot be combined with --conditional=false", "a --shard 4": "--shards",
		} {
			s.kvctl("namespace create "+line, 2, want)
			s.kvctl("namespace set "+line, 2, want)
		}
		s.kvctl("namespace create x --shards 200", 2, "choose fewer shards")
		s.kvctl("namespace set a --shards 200", 2, "choose fewer shards")
		s.kvctl("namespace set a --shards 4", 0, "no conversion is needed")
		s.kvctl("namespace set d --shards", 0, "has these already", "no conversion is needed")
		if now := s.Topology().Epoch; now != epoch {
			t.Errorf("the epoch has changed from %d to %d", epoch, now)
		}
	})
}

func TestShardingAndGoingBack(t *testing.T) {
	inShell(t, func(t *testing.T, s shell) {
		s.kvctl("namespace create jobs --redis --feed off", 0)
		s.redis("jobs", "SET foo 1; SET hello 2; RPUSH queue a b", ":2")

		// A script with undeclared keys would fail with tags, and works with shards.
		stop, stopped := make(chan struct{}), make(chan struct{})
		go func() {
			defer close(stopped)
			for {
				s.redis("jobs", `EVAL "return redis.call('GET','foo')..redis.call('GET','hello')" 0`, "12")
				select {
				case <-stop:
					return
				case <-time.After(200 * time.Millisecond):
				}
			}
		}()
		if out := s.kvctl("namespace set jobs --shards 4 --dry-run --observe 1s", 0, "to redis, 4 shards", "shard 0", "work, but as a transaction").Stdout; strings.Contains(out, "FAIL") || strings.Contains(out, "reverse") {
			t.Errorf("the forecast has failures:\n%s", out)
		}
		close(stop)
		<-stopped

		s.kvctl("namespace set jobs --shards", 0, "choosing 6 shards: the cluster has 3 nodes")
		s.kvctl("namespace drop jobs-before --yes", 0)
		s.kvctl("namespace ls", 0, "redis, 6 shards")
		s.kvctl("namespace show jobs", 0, "HASH SLOTS", "0-2730", "13654-16383")
		s.kvctl("ring describe foo -n jobs", 0, "12182", "4 of 6: hash slots 10923 to 13653, proposer node")
		s.redis("jobs", "GET hello; LRANGE queue 0 -1", "$1\r\n2", "$1\r\nb")

		s.kvctl("namespace set jobs --shards 1", 0)
		if ns := s.Topology().Namespace("jobs"); !ns.IsOnePartition() || ns.Feed.On() {
			t.Errorf("the namespace is %s", ns.Describe())
		}
		s.redis("jobs", "MGET foo hello", "$1\r\n1\r\n$1\r\n2")
	})
}

// The size limit counts for each shard, and kvctl health gives the command that helps.
func TestShardsOfALargeNamespace(t *testing.T) {
	slow.Test(t)
	inShell(t, func(t *testing.T, s shell) {
		s.kvctl("namespace create jobs --redis", 0)
		for _, key := range []string{"a", "{a}2", "b", "{b}2", "c", "{c}2"} { // in the shards 3, 0 and 1 of 4, and 1, 0 and 0 of 2
			s.kvctl("put -n jobs "+key+" "+strings.Repeat("v", 350<<10), 0)
		}
		s.kvctl("config set max_partition_bytes 1MiB", 0)
		time.Sleep(15 * time.Second)
		s.kvctl("health", 0, "namespace jobs is one partition of 2.1 MiB", "spread it with kvctl namespace set jobs --shards\n")
		s.kvctl("namespace set jobs --shards 2", 1, "a shard would have 1.4 MiB")
		s.kvctl("namespace set jobs --shards 4", 0)
		s.kvctl("namespace drop jobs-before --yes", 0)
		time.Sleep(15 * time.Second)
		s.kvctl("health", 0, "a shard of namespace jobs has 700", "add shards with kvctl namespace set jobs --shards 8\n")
		s.kvctl("namespace partitions", 0, "shard 0", "shard 1", "shard 3")
	})
}

func TestHealthNamesAShardNearOneCore(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3, Redis: true}, func(t *testing.T, c *clitest.Cluster) {
		s := shell{c, t}
		health := func(cores, utilization float64) string {
			c.Unaltered()
			c.AlterStatus(func(s *adminv1.NodeStatus) { s.CpuCores, s.CpuUtilization = cores, utilization })
			return s.kvctl("health", 0).Stdout
		}
		load := func(namespace string) {
			pipeline := ""
			for i := range 200 {
				pipeline += fmt.Sprintf("GET {foo}%d; ", i)
			}
			for range 21 { // the nodes count in windows of 10 s
				s.redis(namespace, pipeline+"PING", "PONG")
				time.Sleep(time.Second)
			}
		}
		s.kvctl("namespace create one --redis", 0)
		s.kvctl("namespace create four --shards 4", 0)
		if out := health(8, 0.9); strings.Contains(out, "CPU core") {
			t.Errorf("without requests:\n%s", out)
		}
		load("one")
		for _, cpu := range [][2]float64{{8, 0.1}, {0.5, 0.8}} {
			if out := health(cpu[0], cpu[1]); !strings.Contains(out, "namespace one is near the limit of one CPU core") || !strings.Contains(out, "set one --shards\n") {
				t.Errorf("with the cores and the utilization %v:\n%s", cpu, out)
			}
		}
		if out := health(8, 0.05); strings.Contains(out, "CPU core") {
			t.Errorf("with 40%% of a core:\n%s", out)
		}
		load("four")
		if out := health(8, 0.1); !strings.Contains(out, "shard 2 of namespace four is near") || !strings.Contains(out, "set four --shards 8\n") {
			t.Errorf("with a hot shard:\n%s", out)
		}
	})
}
