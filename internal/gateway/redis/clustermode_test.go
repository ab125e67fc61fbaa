package redis_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// masters are connections to the cluster ports.
type masters []*talk

// mastersOf creates a namespace, which is plain if it has no rule, and connects to it at each cluster port.
func (c *cluster) mastersOf(t *testing.T, namespace, rule string) (all masters) {
	t.Helper()
	settings := &adminv1.NamespaceSettings{Conditional: new(rule != ""), Partition: &rule}
	until(t, "the namespace is created", func() bool { // shards need the newest cluster version
		_, err := c.control.CreateNamespace(t.Context(), &adminv1.CreateNamespaceRequest{Name: namespace, Settings: settings})
		return err == nil
	})
	for i, address := range c.clusterPorts {
		in(t, namespace, c.gateways[i]).becomes("$-1\r\n", "get", "k")
		all = append(all, in(t, namespace, address))
	}
	return all
}

// parsed returns the reply to a command as dump.Parse has it, and ends the test if that is an error.
func (c *talk) parsed(args ...string) any {
	c.t.Helper()
	reply := dump.Parse([]byte(c.do(args...)))
	if refusal, failed := reply.(dump.Refusal); failed {
		c.t.Fatalf("%q: %s", args, refusal)
	}
	return reply
}

func textsIn(reply any) []string {
	return topology.Convert(reply.([]any), func(item any) string { return item.(string) })
}

// scanStep returns the next cursor, and some keys.
func (c *talk) scanStep(cursor string) (string, []string) {
	c.t.Helper()
	reply := c.parsed("scan", cursor, "count", "7").([]any)
	return reply[0].(string), textsIn(reply[1])
}

func (c *talk) scanFrom(cursor string) (all []string) {
	c.t.Helper()
	for {
		next, keys := c.scanStep(cursor)
		all, cursor = append(all, keys...), next
		if cursor == "0" {
			return all
		}
	}
}

// masterOf returns the address that a node names for a key.
func (c *talk) masterOf(key string) string {
	c.t.Helper()
	for _, item := range c.parsed("cluster", "slots").([]any) {
		r := item.([]any)
		if int64(partition.KeySlot([]byte(key))) <= r[1].(int64) {
			return fmt.Sprintf("%s:%d", r[2].([]any)[:2]...)
		}
	}
	c.t.Fatalf("the key %s has no master", key)
	return ""
}

// fillKeys sets 60 keys through the Redis port, and returns them in order.
func (c *talk) fillKeys() (keys []string) {
	c.t.Helper()
	for i := range 60 {
		keys = append(keys, fmt.Sprintf("k%02d", i))
		c.want("+OK\r\n", "set", keys[i], "v")
	}
	return keys
}

// hearsEvents returns the keys of the next messages.
func (c *talk) hearsEvents(count int) (keys []string) {
	c.t.Helper()
	for range count {
		keys = append(keys, textsIn(dump.Parse([]byte(c.read())))[2])
	}
	return slices.Sorted(slices.Values(keys))
}

func TestMastersSeeEachKeyOnce(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.awaitHubs(t)
	for namespace, rule := range map[string]string{"sharded": "shards:8", "single": "none", "tagged": "tag", "plain": ""} {
		t.Run(namespace, func(t *testing.T) {
			all, plain := c.mastersOf(t, namespace, rule), in(t, namespace, c.gateways[0])
			keys, reported := plain.fillKeys(), 0
			for i, m := range all {
				m.want(all[0].do("cluster", "slots"), "cluster", "slots")
				own := slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return m.masterOf(key) != c.clusterPorts[i] })
				if rule != "none" && len(own) == 0 {
					t.Errorf("node %d has no keys", i)
				}
				for command, got := range map[string][]string{"SCAN": m.scanFrom("0"), "KEYS": textsIn(m.parsed("keys", "*"))} {
					if slices.Sort(got); !slices.Equal(got, own) {
						t.Errorf("%s at node %d finds %q, want %q", command, i, got, own)
					}
				}
				m.want(fmt.Sprintf(":%d\r\n", len(own)), "dbsize")
				if key, found := m.parsed("randomkey").(string); found != (len(own) > 0) || (found && !slices.Contains(own, key)) {
					t.Errorf("RANDOMKEY at node %d finds %q", i, key)
				}
				if _, count, found := strings.Cut(m.do("info", "keyspace"), "db0:keys="); found {
					var n int
					fmt.Sscan(strings.ReplaceAll(count, ",", " "), &n)
					reported += n
				}
			}
			if reported != len(keys) {
				t.Errorf("INFO reports %d keys in all", reported)
			}
			for i, m := range all {
				m.plays("flushdb = OK")
				keys = slices.DeleteFunc(keys, func(key string) bool { return m.masterOf(key) == c.clusterPorts[i] })
				if left := slices.Sorted(slices.Values(textsIn(plain.parsed("keys", "*")))); !slices.Equal(left, keys) {
					t.Errorf("FLUSHDB at node %d leaves %q, want %q", i, left, keys)
				}
			}
		})
	}
}

func TestClusterPort(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.awaitHubs(t)
	all := c.mastersOf(t, "sharded", "shards:8")
	c.setFeed(t, "sharded", time.Hour)
	r, plain := all[0], in(t, "sharded", c.gateways[0])
	r.says("cluster_state:ok", "cluster", "info")

	t.Run("only it is in cluster mode", func(*testing.T) {
		r.plays("readonly = OK", "readwrite = OK", "asking = OK", "cluster keyslot foo = 12182", "role = [master 0 []]", "command list filterby pattern clu* = [cluster]")
		r.says("redis_mode:cluster", "info", "server")
		r.says("cluster_enabled:1", "info", "cluster")
		r.says("mode\r\n$7\r\ncluster", "hello")
		r.says("response_policy:agg_sum", "command", "info", "dbsize")
		for _, command := range []string{"cluster info", "cluster slots", "readonly", "asking"} {
			got := plain.do(strings.Fields(command)...)
			if !strings.HasPrefix(got, "-ERR unknown command") || strings.Contains(got, "cluster mode") { // JuiceFS looks for these words
				t.Errorf("the Redis port answers %s with %q", command, got)
			}
		}
		plain.plays("command info cluster = [<nil>]")
		plain.says("cluster_enabled:0", "info", "cluster")
	})

	t.Run("only phpredis gets replicas", func(t *testing.T) {
		client := in(t, "sharded", c.clusterPorts[0])
		client.says("*8\r\n*4\r\n", "CLUSTER", "SLOTS")
		client.says("*8\r\n*3\r\n", "cluster", "SLOTS")
		client.plays("client setinfo lib-name redis-py = OK")
		client.says("*8\r\n*3\r\n", "CLUSTER", "SLOTS")
	})

	t.Run("subscribers count at their node", func(t *testing.T) {
		in(t, "sharded", c.clusterPorts[1]).do("subscribe", "news")
		r.plays("pubsub numsub news = [news 0]", "publish news a = 1")
		all[1].plays("pubsub numsub news = [news 1]")
	})

	t.Run("each master accepts the same library", func(t *testing.T) {
		const code = "#!lua name=lib\nredis.register_function('f', function() return 1 end)"
		for _, m := range all[:2] {
			m.want("$3\r\nlib\r\n", "function", "load", code)
		}
		r.says("already exists", "function", "load", code+" -- other")
		for _, m := range all[:2] {
			m.plays("function delete lib = OK")
		}
		plain.plays("function delete lib = ERR Library not found")
	})

	t.Run("commands may span slots", func(t *testing.T) {
		r := in(t, "sharded", c.clusterPorts[0])
		r.plays("mset a 1 b 2 c 3 = OK", "eval return(redis.call('get','c')) 2 a b = 3")
		r.send([]byte(texts("incr", "a") + texts("incr", "b") + texts("incr", "a") + texts("mget", "a", "b") + texts("del", "a", "b", "c")))
		r.hears(":2\r\n", ":3\r\n", ":3\r\n", texts("3", "3"), ":3\r\n")
	})

	t.Run("MOVED is a hint", func(t *testing.T) {
		var foreign []string
		for i := 0; len(foreign) < 3; i++ {
			if key := fmt.Sprint("m", i); r.masterOf(key) != c.clusterPorts[0] {
				foreign = append(foreign, key)
			}
		}
		moved := func(key string) string {
			return fmt.Sprintf("-MOVED %d %s\r\n", partition.KeySlot([]byte(key)), r.masterOf(key))
		}
		a, b, untouched := foreign[0], foreign[1], foreign[2]
		r.becomes(moved(a), "get", a)
		r.plays("set "+a+" 1 = OK", "multi = OK", "incr "+b+" = QUEUED", "exec = [1]")
		r.want(moved(b), "incr", b)
		r.plays("incr " + b + " = 2")
		r.send([]byte(texts("set", untouched, "1") + texts("incr", untouched)))
		r.hears("+OK\r\n", ":2\r\n")
		r.plays("del " + untouched + " = 1")
		r.want(moved(untouched), "get", untouched)
		plain.plays("del "+a+" = 1", "del "+b+" = 1")
	})

	t.Run("a failover skips no key and no event", func(t *testing.T) {
		plain.plays("flushdb = OK")
		var listeners masters
		for _, address := range c.clusterPorts {
			l := in(t, "sharded", address)
			l.do("subscribe", "__keyevent@sharded__:set")
			listeners = append(listeners, l)
		}
		keys := plain.fillKeys()
		byMaster := map[string][]string{}
		for _, key := range keys {
			byMaster[r.masterOf(key)] = append(byMaster[r.masterOf(key)], key)
		}
		var found, cursors []string
		for i, l := range listeners {
			own := byMaster[c.clusterPorts[i]]
			if got := l.hearsEvents(len(own)); !slices.Equal(got, own) {
				t.Errorf("node %d has events for %q, want %q", i, got, own)
			}
		}
		for _, m := range all[:2] {
			cursor, some := m.scanStep("0")
			found, cursors = append(found, some...), append(cursors, cursor)
		}

		c.nodes[2].Stop()
		orphans := byMaster[c.clusterPorts[2]]
		for i, m := range all[:2] {
			m.becomes("cluster_size:2", "cluster", "info")
			found = append(found, m.scanFrom(cursors[i])...)
			gained := slices.DeleteFunc(slices.Clone(orphans), func(key string) bool { return m.masterOf(key) != c.clusterPorts[i] })
			for _, key := range gained {
				plain.want("+OK\r\n", "set", key, "again")
			}
			for missing := gained; len(missing) > 0; {
				heard := listeners[i].hearsEvents(1)[0]
				missing = slices.DeleteFunc(missing, func(key string) bool { return key == heard })
			}
		}
		if found = slices.Compact(slices.Sorted(slices.Values(found))); !slices.Equal(found, keys) {
			t.Errorf("the scans find %q", found)
		}
		c.nodes[1].Stop()
		r.becomes("cluster_state:fail", "cluster", "info")
	})
}
