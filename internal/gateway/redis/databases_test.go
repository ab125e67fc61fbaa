package redis_test

import (
	"cmp"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// redisServer returns a cluster after kvctl namespace create none --redis --database-0. With KVASIR_SHARDS, that namespace has so many shards.
func redisServer(t *testing.T, nodes int) *cluster {
	return redisServerWith(t, nodes, "shards:"+cmp.Or(os.Getenv("KVASIR_SHARDS"), "1"))
}

func redisServerWith(t *testing.T, nodes int, rule string) *cluster {
	c := startCluster(t, nodes)
	c.partitionedAs(t, "none", rule)
	c.setFeed(t, "none", time.Hour)
	c.set(t, map[string]string{topology.KeyDatabase0: "none"})
	for _, gateway := range c.gateways {
		dial(t, gateway).becomes(":0\r\n", "llen", "k")
	}
	return c
}

// plays sends commands, each of which is followed by " = " and its reply as dump.Parse has it.
func (c *talk) plays(lines ...string) {
	c.t.Helper()
	for _, line := range lines {
		command, want, _ := strings.Cut(line, " = ")
		words := topology.Convert(strings.Fields(command), func(word string) string { return strings.ReplaceAll(word, "''", "") })
		if got := fmt.Sprint(dump.Parse([]byte(c.do(words...)))); got != want {
			c.t.Errorf("%s is answered with %.200q, want %q", command, got, want)
		}
	}
}

func TestDatabases(t *testing.T) {
	t.Parallel()
	c := redisServer(t, 1)
	r, worker := dial(t, c.gateways[0]), dial(t, c.gateways[0])
	r.plays("mset k zero '' empty z last = OK", "select 2 = OK", "mset k two '' none = OK", "select 10 = OK", "exists k '' = 0", "set k ten = OK")
	r.fill("rpush", "long", 500)
	r.plays("rename long moved = OK", "llen moved = 500", "keys * = [k moved]", "select 2 = OK", "mget k '' = [two none]", "dbsize = 2", "select 0 = OK", "get '' = empty",
		"keys * = [ k z]", "scan 0 count 4 = [0 [ k z]]", "eval return(redis.call('dbsize')) 0 = 3",
		"multi = OK", "del z = QUEUED", "set y 1 = QUEUED", "keys ? = QUEUED", "exec = [1 OK [k y]]",
		"select 1 = OK", "dbsize = 0", "set own 1 = OK") // namespace 1 keeps its number
	if v, err := c.Get(t.Context(), []byte("__db@2__:k"), client.Namespace("none")); string(v.Value) != "two" {
		t.Errorf("other clients find %q in database 2: %v", v.Value, err)
	}
	r.becomes("db0:keys=3,expires=0,avg_ttl=0\r\ndb1:keys=1,expires=0,avg_ttl=0\r\ndb2:keys=2,expires=0,avg_ttl=0\r\ndb10:keys=2,", "info", "keyspace")
	r.says("no namespace", "select", "16")

	worker.plays("select 3 = OK")
	worker.send(resp.Encode("blpop", "jobs", "0"))
	r.plays("select 0 = OK")
	r.awaitBlocked(t, 1)
	r.plays("rpush jobs wrong = 1", "select 3 = OK", "rpush jobs right = 1")
	worker.hears(texts("jobs", "right"))
	r.plays("select 0 = OK", "flushdb = OK", "dbsize = 0", "select 2 = OK", "dbsize = 2", "flushdb = OK", "select 10 = OK", "lindex moved 499 = "+fmt.Sprintf("%-100d", 499),
		"flushall = OK", "dbsize = 0")
}

func TestFarExpiries(t *testing.T) {
	t.Parallel()
	c := redisServer(t, 1)
	for _, namespace := range []string{"0", "1"} {
		c.dialTo(t, 0, namespace).plays("set k v ex 9999999999 = OK", "expireat k 253402300799 = 1", "expiretime k = 253402300799", "set k v exat 200000000000 = OK",
			"multi = OK", "rename k other = QUEUED", "exec = [OK]", "expiretime other = 200000000000", "pexpireat other 9223372036854775807 = 1", "get other = v")
	}
}

func TestEventsOfDatabasesAndRename(t *testing.T) {
	t.Parallel()
	c := redisServer(t, 1)
	r, all, two := dial(t, c.gateways[0]), dial(t, c.gateways[0]), dial(t, c.gateways[0])
	const pattern = "__keyevent@*__:rename_*"
	all.do("psubscribe", pattern)
	two.do("subscribe", "__keyspace@2__:b")
	r.plays("set b 1 = OK", "select 2 = OK", "set b 1 = OK")
	two.hears(texts("message", "__keyspace@2__:b", "set"))
	r.plays("rename b c = OK")
	two.hears(texts("message", "__keyspace@2__:b", "rename_from"))
	all.hears(texts("pmessage", pattern, "__keyevent@2__:rename_from", "b"), texts("pmessage", pattern, "__keyevent@2__:rename_to", "c"))
	two.hearsNothing()

	// Between partitions, RENAME is a transaction.
	apart := c.partitioned(t, "tag")[0]
	c.setFeed(t, "tag", time.Hour)
	apart.plays("rpush a x = 1")
	two.do("subscribe", "__keyevent@tag__:rename_from")
	apart.plays("rename a b = OK")
	two.hears(texts("message", "__keyevent@tag__:rename_from", "a"))
}
