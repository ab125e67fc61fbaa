package redis_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

func TestListAndKillAtAllNodes(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.awaitHubs(t)
	r, worker, listener := dial(t, c.gateways[0]), dial(t, c.gateways[1]), dial(t, c.gateways[2])
	worker.plays("client setname worker = OK", "select 1 = OK")
	id := strings.Trim(worker.do("client", "id"), ":\r\n")
	listener.do("ssubscribe", "news")
	if list := r.do("client", "list", "id", id); strings.Count(list, "id=") != 1 || !strings.Contains(list, " name=worker ") || !strings.Contains(list, " db=1 ") {
		t.Errorf("the worker is listed as %q", list)
	}
	r.says(" ssub=1 ", "client", "list", "type", "pubsub")
	r.plays("client kill id "+id+" type pubsub = 0", "client kill id "+id+" = 1", "client kill "+listener.LocalAddr().String()+" = OK", "client kill 127.0.0.1:1 = ERR No such client")
	for _, killed := range []*talk{worker, listener} {
		if reply, err := killed.Do("ping"); err == nil {
			t.Errorf("a client that was killed gets %q", reply)
		}
	}
}

func TestShardChannels(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.awaitHubs(t)
	r, shard, plain := dial(t, c.gateways[0]), dial(t, c.gateways[1]), dial(t, c.gateways[2])
	shard.plays("subscribe other = [subscribe other 1]", "ssubscribe news = [ssubscribe news 1]")
	plain.plays("psubscribe * = [psubscribe * 1]")
	r.plays("spublish news a = 1", "publish news b = 1", "pubsub shardchannels = [news]", "pubsub channels = [other]", "pubsub shardnumsub news other = [news 1 other 0]")
	shard.hears(texts("smessage", "news", "a"))
	plain.hears(texts("pmessage", "*", "news", "b"))
	shard.plays("unsubscribe = [unsubscribe other 0]", "sunsubscribe = [sunsubscribe news 0]", "ping = PONG")
}

func TestSentinelMode(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := redisServer(t, 3)
	c.awaitHubs(t)
	masterAt := func(node int) string {
		words := strings.Fields(dial(t, c.gateways[node]).do("sentinel", "get-master-addr-by-name", "mymaster"))
		return words[2] + ":" + words[4]
	}
	first := slices.Index(c.gateways, masterAt(0))
	other := (first + 1) % 3
	if masterAt(1) != c.gateways[first] || masterAt(2) != c.gateways[first] {
		t.Fatal("the nodes name different masters")
	}
	r := dial(t, c.gateways[other])
	r.says(topology.KeySentinelNames, "sentinel", "master", "yours")
	r.says("$8\r\nmymaster\r\n", "sentinel", "masters")
	r.says("*2\r\n*10\r\n", "sentinel", "sentinels", "mymaster")
	r.do("subscribe", "+switch-master")
	c.nodes[first].Stop()
	if got, next := r.read(), masterAt(other); next == c.gateways[first] || !strings.Contains(got, strings.ReplaceAll("mymaster:"+c.gateways[first]+":"+next, ":", " ")) {
		t.Errorf("after %q, the master is %s", got, next)
	}
	c.nodes[(first+2)%3].Stop()
	dial(t, c.gateways[other]).becomes("IDONTKNOW", "sentinel", "get-master-addr-by-name", "mymaster")
}

func TestTracking(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := redisServer(t, 3)
	r, writer := dial(t, c.gateways[0]), dial(t, c.gateways[1])
	invalid := func(key string) string { return ">2\r\n$10\r\ninvalidate\r\n" + texts(key) }
	r.do("hello", "3")
	r.plays("client tracking on optin = OK", "exists ignored = 0", "client caching yes = OK", "multi = OK", "exists k = QUEUED", "exec = [0]")
	writer.plays("set ignored 1 = OK", "set k 1 px 1500 = OK")
	r.hears(invalid("k"))
	r.plays("client caching yes = OK")
	if r.do("exists", "k") == ":1\r\n" {
		r.hears(invalid("k")) // it expires
	}
	r.plays("client tracking off = OK", "client tracking on = OK", "llen q = 0", "rpush q a = 1")
	r.hears(invalid("q"))

	// The feed does not name the keys of a large flush.
	writer.says(":0", "eval", "for i = 1, 300 do redis.call('set', i, i) end return 0", "0")
	r.plays("exists none = 0")
	writer.plays("flushdb = OK")
	r.hears(invalid("none"))

	// In RESP2, another connection gets the invalidations.
	listener, cache := dial(t, c.gateways[2]), dial(t, c.gateways[2])
	id := strings.Trim(listener.do("client", "id"), ":\r\n")
	listener.do("subscribe", "__redis__:invalidate")
	writer.says("at this node", "client", "tracking", "on", "redirect", id)
	cache.plays("client tracking on bcast prefix user: redirect "+id+" = OK", "client getredir = "+id)
	writer.plays("set other 1 = OK", "hset user:1 f v = 1")
	listener.hears("*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n" + texts("user:1"))

	// Without a feed, nothing may stay in a cache.
	r.plays("select 1 = OK", "exists k = 0")
	r.hears(invalid("k"))
}
