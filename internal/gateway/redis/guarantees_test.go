package redis_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// newCluster returns one with the settings that kvorch gives by default.
func newCluster(t *testing.T, nodes int) *cluster {
	return startCluster(t, nodes, func(o *orchestrator.Config) { o.Bootstrap.Settings = orchestrator.Defaults().Bootstrap.Settings })
}

func TestDatabase0OfANewCluster(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	r := dial(t, c.gateways[0])
	r.plays("incr n = 1", "rpush jobs a = 1", "select 3 = OK", "exists n = 0", "select 0 = OK")
	largest := strings.Repeat("v", topology.HardMaxValue)
	r.want("+OK\r\n", "set", "k", largest)
	r.want("+OK\r\n", "mset", "a", largest, "b", "1")
	r.want(":2\r\n", "exists", "a", "k")
	r.want(texts(largest, "1"), "mget", "a", "b")
	r.want(":2\r\n", "del", "a", "k")
	r.says("max_value_bytes", "append", "b", largest)
	results, err := c.Batch(t.Context(), []client.Operation{{Key: []byte("k"), Value: []byte(largest)}}, client.Namespace("redis"))
	if err != nil || results[0].Err != nil {
		t.Errorf("a batch, as of an import, cannot store the largest value: %v, %v", results, err)
	}
	if _, err := c.Put(t.Context(), []byte("k"), make([]byte, 1<<20+1)); !errors.Is(err, client.ErrInvalidArgument) {
		t.Errorf("namespace default takes more than 1 MiB: %v", err)
	}
}

func TestCommandsForSeveralKeysAreNeverSplit(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	var many, pairs, few, large []string
	for i := range 101 {
		many, pairs = append(many, fmt.Sprint("k", i)), append(pairs, fmt.Sprint("k", i), "new")
	}
	for i := range 5 {
		few, large = append(few, fmt.Sprint("large", i)), append(large, fmt.Sprint("large", i), strings.Repeat("v", 1<<20))
	}
	whole := c.partitioned(t, "none")[0]
	for _, r := range []*talk{c.dialTo(t, 0, "1"), c.partitioned(t, "tag")[0]} {
		r.says("Send fewer keys", append([]string{"mset"}, large...)...)
		r.plays("exists large0 large4 = 0", "set k0 old = OK")
		r.says("Send fewer keys", append([]string{"mset"}, pairs...)...)
		for pair := range slices.Chunk(large, 2) {
			r.want("+OK\r\n", "set", pair[0], pair[1])
		}
		for _, command := range []string{"mget", "exists", "touch", "del", "unlink"} {
			r.says("limited to 100 keys", append([]string{command}, many...)...)
			r.says("4 MiB", append([]string{command}, few...)...)
		}
		r.plays("mget k0 k1 = [old <nil>]", "exists large0 large4 = 2")
	}
	whole.want("+OK\r\n", slices.Concat([]string{"mset"}, pairs, large)...)
	whole.want(":5\r\n", append([]string{"exists"}, few...)...)
	whole.want(":106\r\n", slices.Concat([]string{"del"}, many, few)...)
}

// The reader asks for ready first, and the writer sets it last. Large values are not joined into one round with the next command.
func TestPipelinesOfAPartitionKeepTheirOrder(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	padding := strings.Repeat(" ", 300<<10)
	for node, gateway := range c.gateways {
		writer, reader := dial(t, gateway), dial(t, c.gateways[(node+1)%3])
		for i := range 30 {
			n := fmt.Sprintf("%d%03d", node, i)
			writer.send(slices.Concat(resp.Encode("set", "data", n+padding[:i%2*len(padding)]), resp.Encode("set", "ready", n)))
			for ready := ""; ready != n; {
				reader.send(slices.Concat(resp.Encode("get", "ready"), resp.Encode("get", "data")))
				ready, _ = dump.Parse([]byte(reader.read())).(string)
				if data, _ := dump.Parse([]byte(reader.read())).(string); data < ready {
					t.Fatalf("ready is %s, and data is only %.4s", ready, data)
				}
			}
			writer.hears("+OK\r\n", "+OK\r\n")
		}
	}
}

func TestAKeyIsOnlyAString(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	r, listener := dial(t, c.gateways[0]), dial(t, c.gateways[0])
	if _, err := c.Put(t.Context(), []byte("__db@9x"), []byte("released"), client.Namespace("redis")); err != nil {
		t.Fatal(err)
	}
	listener.do("subscribe", "__keyspace@0__:__db@3__:k")
	r.plays("select 3 = OK", "mset k three w 3 = OK", "select 0 = OK",
		"get __db@3__:k = <nil>", "del __db@3__:k __db@3__:w = 0", "eval return(redis.call('get','__d'..'b@3__:k')) 0 = <nil>",
		"rpush l b@3__:k = 1", "sort l by nosort get __d* = [<nil>]", "del l = 1", "set __db@3__:k zero = OK")
	listener.hears(texts("message", "__keyspace@0__:__db@3__:k", "set"))
	r.plays("mset '' empty __db@0__: other __db@0__:follower mine z last = OK", "mget '' __db@0__: __db@3__:k __db@9x = [empty other zero released]",
		"keys * = [ __db@0__: __db@0__:follower __db@3__:k __db@9x z]", "keys __db@3* = [__db@3__:k]", "scan 0 match __db@9* = [0 [__db@9x]]",
		"dbsize = 6", "eval return(redis.call('keys','__db@3*')) 0 = [__db@3__:k]")
	r.fill("rpush", "__db@4__:long", 500)
	r.plays("rename __db@4__:long __db@5__:long = OK", "llen __db@5__:long = 500")
	r.becomes("db0:keys=7,expires=0,avg_ttl=0\r\ndb3:keys=2,", "info", "keyspace")
	r.plays("flushdb = OK", "dbsize = 0", "exists __db@9x __db@3__:k = 0", "select 3 = OK", "mget k w = [three 3]")

	// These namespaces have no other databases, so such a key is stored as it is.
	for _, namespace := range []string{"default", "1"} {
		if _, err := c.Put(t.Context(), []byte("__db@3__:k"), []byte("released"), client.Namespace(namespace)); err != nil {
			t.Fatal(err)
		}
		c.dialTo(t, 0, namespace).plays("get __db@3__:k = released", "set '' empty = OK", "exists __db@0__: = 0", "keys * = [ __db@3__:k]", "flushdb = OK", "exists __db@3__:k = 0")
	}
	c.dialTo(t, 0, "1").plays("setbit __db@3__:k 1 1 = 0", "get __db@3__:k = @")
}
