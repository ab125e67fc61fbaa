package redis_test

import (
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// setFeed turns the feed of a namespace on or off, and returns when all nodes know it.
func (c *cluster) setFeed(t *testing.T, namespace string, keep time.Duration) {
	t.Helper()
	request := &adminv1.UpdateNamespaceRequest{Name: namespace, Settings: &adminv1.NamespaceSettings{FeedMs: new(uint64(keep.Milliseconds()))}}
	for end := time.Now().Add(20 * time.Second); ; time.Sleep(20 * time.Millisecond) { // the orchestrator must have heard of all nodes
		if _, err := c.control.UpdateNamespace(t.Context(), request); err == nil {
			break
		} else if time.Now().After(end) {
			t.Fatal(err)
		}
	}
	value := map[bool]string{true: "AKE"}[keep > 0]
	for _, gateway := range c.gateways {
		in(t, namespace, gateway).becomes(texts("notify-keyspace-events", value), "config", "get", "notify-keyspace-events")
	}
}

// keyEvents are commands for the key k with the events that Redis 7.0 has for them. The first four work in every namespace.
var keyEvents = [][2]string{
	{"set k v", "set"},
	{"del k", "del"},
	{"set k v px 500", "set expire expired"},
	{"setex k 1000 v", "set expire"},
	{"persist k", "persist"},
	{"pexpire k 500", "expire expired"},
	{"mset k v", "set"},
	{"getdel k", "del"},
	{"eval return(redis.call('set',KEYS[1],1,'px',500)) 2 k other", "set expire expired"},
}

// checkEvents sends some of keyEvents, and fails unless a listener hears their events.
func checkEvents(writer, listener *talk, database string, commands int) {
	listener.t.Helper()
	const all = "__key*__:*"
	listener.want(confirmation("psubscribe", all, 1), "psubscribe", all)
	for _, c := range keyEvents[:commands] {
		writer.do(strings.Fields(c[0])...)
		for event := range strings.FieldsSeq(c[1]) {
			listener.hears(texts("pmessage", all, "__keyspace@"+database+"__:k", event), texts("pmessage", all, "__keyevent@"+database+"__:"+event, "k"))
		}
	}
	listener.hearsNothing()
}

func TestEventsBesideRedis(t *testing.T) {
	seedsBesideRedis(t)
	address := resp.StartRedis(t)
	writer := in(t, "1", address)
	writer.want("+OK\r\n", "config", "set", "notify-keyspace-events", "KEA")
	writer.want(texts("notify-keyspace-events", "AKE"), "config", "get", "notify-keyspace-events")
	checkEvents(writer, in(t, "1", address), "1", len(keyEvents))
}

// Subscribers hear of the writes at other nodes, in both kinds of namespaces.
func TestEvents(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startCluster(t, 3)
	c.setFeed(t, "default", time.Hour)
	c.setFeed(t, "1", time.Hour)
	writer, everything := in(t, "1", c.gateways[0]), in(t, "1", c.gateways[1])
	everything.do("psubscribe", "*")
	writer.want("+OK\r\n", "config", "set", "notify-keyspace-events", "Ex")
	checkEvents(writer, in(t, "1", c.gateways[1]), "1", len(keyEvents))
	checkEvents(dial(t, c.gateways[0]), dial(t, c.gateways[2]), "0", 4)
	everything.hearsNothing()

	// The channel names the database, whichever the subscriber has selected.
	writer.want("+OK\r\n", "set", "old", "v", "ex", "1000")
	listener := dial(t, c.gateways[2])
	const expired = "__keyevent@1__:expired"
	listener.want(confirmation("subscribe", expired, 1), "subscribe", expired)
	writer.want(":1\r\n", "pexpire", "old", "100")
	listener.hears(texts("message", expired, "old"))

	// Outside conditional namespaces, only other clients can change an expiry.
	plain := dial(t, c.gateways[1])
	plain.do("subscribe", "__keyspace@0__:k")
	if _, err := c.SetTTL(t.Context(), []byte("k"), 500*time.Millisecond); err != nil {
		t.Fatal(err)
	}
	plain.hears(texts("message", "__keyspace@0__:k", "expire"), texts("message", "__keyspace@0__:k", "expired"))

	c.setFeed(t, "1", 0)
	listener.ends("kvctl namespace set 1 --feed")
}

func TestEventsWithoutFeed(t *testing.T) {
	t.Parallel()
	r := dial(t, startCluster(t, 1).gateways[0])
	r.want(texts("notify-keyspace-events", ""), "config", "get", "notify-*")
	r.want("+OK\r\n", "config", "set", "notify-keyspace-events", "")
	for _, command := range []string{"config set notify-keyspace-events KEA", "subscribe news __keyevent@0__:expired", "psubscribe __keyspace@*"} {
		if reply := r.do(strings.Fields(command)...); !strings.HasPrefix(reply, "-ERR ") || !strings.Contains(reply, "kvctl namespace set default --feed") {
			t.Errorf("%s is answered with %q", command, reply)
		}
	}
	r.want("+PONG\r\n", "ping")
}
