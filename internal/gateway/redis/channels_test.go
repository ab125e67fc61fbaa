package redis_test

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// texts returns an array of strings, as messages are in RESP2.
func texts(parts ...string) string { return string(resp.Encode(parts...)) }

func confirmation(command, name string, count int) string {
	return fmt.Sprintf("*3%s:%d\r\n", texts(command, name)[2:], count)
}

// hears fails unless these come next.
func (c *talk) hears(all ...string) {
	c.t.Helper()
	for _, want := range all {
		if got := c.read(); got != want {
			c.t.Fatalf("heard %.300q, want %.300q", got, want)
		}
	}
}

// hearsNothing fails if a message waits for a subscriber that speaks RESP2.
func (c *talk) hearsNothing() {
	c.t.Helper()
	c.want(texts("pong", ""), "ping")
}

// ends fails unless an error with some words comes next, and then the end of the connection.
func (c *talk) ends(words string) {
	c.t.Helper()
	if got := c.read(); got[0] != '-' || !strings.Contains(got, words) {
		c.t.Errorf("heard %q, want an error with %q", got, words)
	}
	if got, err := c.Receive(); err != io.EOF {
		c.t.Errorf("heard %q, %v; want the end of the connection", got, err)
	}
}

// in returns a connection that has selected a namespace.
func in(t testing.TB, namespace, gateway string) *talk {
	t.Helper()
	c := dial(t, gateway)
	c.becomes("+OK\r\n", "select", namespace)
	return c
}

// awaitHubs returns once each node sends its messages to all others.
func (c *cluster) awaitHubs(t testing.TB) {
	t.Helper()
	for _, gateway := range c.gateways {
		r := in(t, "1", gateway)
		r.want(confirmation("subscribe", "up", 1), "subscribe", "up")
		defer r.do("reset")
	}
	for _, gateway := range c.gateways {
		in(t, "1", gateway).becomes(fmt.Sprintf("*2\r\n$2\r\nup\r\n:%d\r\n", len(c.gateways)), "pubsub", "numsub", "up")
	}
}

// Messages reach the subscribers of their namespace on all nodes, and a node that has stopped is left out.
func TestChannels(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.awaitHubs(t)
	publisher, plain, pattern, elsewhere := in(t, "1", c.gateways[0]), in(t, "1", c.gateways[1]), in(t, "1", c.gateways[2]), dial(t, c.gateways[1])
	plain.want(confirmation("subscribe", "news", 1), "subscribe", "news")
	pattern.do("hello", "3")
	pattern.want(">"+confirmation("psubscribe", "n*", 1)[1:], "psubscribe", "n*")
	elsewhere.want(confirmation("subscribe", "news", 1), "subscribe", "news")

	for _, payload := range []string{"", "\x00\r\n", strings.Repeat("x", 1<<20)} {
		publisher.want(":2\r\n", "publish", "news", payload)
		plain.hears(texts("message", "news", payload))
		pattern.hears(">" + texts("pmessage", "n*", "news", payload)[1:])
	}
	elsewhere.hearsNothing()
	publisher.want(texts("news"), "pubsub", "channels")
	publisher.want("*4\r\n$4\r\nnews\r\n:1\r\n$1\r\nx\r\n:0\r\n", "pubsub", "numsub", "news", "x")
	publisher.want(":1\r\n", "pubsub", "numpat")
	pattern.want("_\r\n", "get", "k")
	plain.want("-ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context\r\n", "get", "k")

	for _, refused := range [][]string{{"publish", "news", strings.Repeat("x", 1<<20+1)}, {"subscribe", "a", strings.Repeat("x", 9000)}, {"select", "7"}, {"publish", "news", "astray"}} {
		if reply := publisher.do(refused...); !strings.HasPrefix(reply, "-ERR ") {
			t.Errorf("%.30q is answered with %.100q", refused, reply)
		}
	}
	publisher.want("+OK\r\n", "select", "1")

	c.nodes[2].Stop()
	publisher.want(":1\r\n", "publish", "news", "last")
	plain.hears(texts("message", "news", "last"))
	if _, err := c.control.DropNamespace(t.Context(), &adminv1.DropNamespaceRequest{Name: "1"}); err != nil {
		t.Fatal(err)
	}
	plain.ends("its namespace was dropped")
}

// After a swap, publishers use the other namespace. Its subscribers must learn that they hear nothing more.
func TestSwapEndsSubscriptions(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startCluster(t, 3)
	subscriber := in(t, "1", c.gateways[0])
	subscriber.want(confirmation("subscribe", "news", 1), "subscribe", "news")
	if _, err := c.control.RenameNamespace(t.Context(), &adminv1.RenameNamespaceRequest{Name: "1", To: "former"}); err != nil {
		t.Fatal(err)
	}
	subscriber.ends("its namespace has another name")
}

// Publishers that select no namespace follow database 0. A subscriber that has selected its namespace stays there.
func TestAnotherDatabase0EndsSubscriptions(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.namespace(t.Context(), t, "app", true)
	atHome, named := dial(t, c.gateways[0]), in(t, "default", c.gateways[0])
	for _, subscriber := range []*talk{atHome, named} {
		subscriber.want(confirmation("subscribe", "news", 1), "subscribe", "news")
	}
	if _, err := c.control.UpdateSettings(t.Context(), &adminv1.UpdateSettingsRequest{Values: map[string]string{"redis.database_0": "app"}}); err != nil {
		t.Fatal(err)
	}
	atHome.ends("database 0 is another namespace")
	in(t, "default", c.gateways[0]).want(":1\r\n", "publish", "news", "still here")
	named.hears(texts("message", "news", "still here"))
}

// Each subscriber gets the messages of each publisher in order, also from pipelines.
func TestOrderOfMessages(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.awaitHubs(t)
	const messages = 3000
	var all sync.WaitGroup
	for _, gateway := range c.gateways {
		r := dial(t, gateway)
		r.do("psubscribe", "*")
		all.Go(func() {
			next := map[string]int{}
			for range messages * len(c.gateways) {
				parts := strings.Split(r.read(), "\r\n")
				if from := parts[6]; parts[8] != strconv.Itoa(next[from]) {
					t.Errorf("message %s of %s comes in place of %d", parts[8], from, next[from])
					return
				}
				next[parts[6]]++
			}
		})
	}
	for _, gateway := range c.gateways {
		r := dial(t, gateway)
		var pipeline []byte
		for i := range messages {
			pipeline = append(pipeline, resp.Encode("publish", gateway, strconv.Itoa(i))...)
		}
		go r.Write(pipeline)
		all.Go(func() {
			for range messages {
				r.read()
			}
		})
	}
	all.Wait()
}

// A transaction or script publishes once, however often it runs, after its writes, and only if it takes effect.
func TestPublishInOneStep(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.awaitHubs(t)
	listener, reader := in(t, "1", c.gateways[0]), in(t, "1", c.gateways[0])
	listener.do("subscribe", "n")
	const rounds = 20
	var stalled atomic.Bool // the count leaves out a node that has needed a second to answer; the message reaches it all the same
	var all sync.WaitGroup
	for _, gateway := range c.gateways {
		r := in(t, "1", gateway)
		all.Go(func() {
			for range rounds {
				// On a busy machine, the others may be ahead for too long; the script then has published nothing.
				got, began := "-TRYAGAIN", time.Now()
				for try := 0; try < 5 && strings.HasPrefix(got, "-TRYAGAIN"); try++ {
					got = r.do("eval", "return redis.call('publish', 'n', redis.call('incr', KEYS[1]))", "1", "n")
				}
				if time.Since(began) >= time.Second {
					stalled.Store(true)
				}
				if got != ":1\r\n" && (got != ":0\r\n" || !stalled.Load()) {
					t.Errorf("the script at %s is answered with %q, want one subscriber", gateway, got)
				}
			}
		})
	}
	seen := map[int]bool{}
	for range rounds * len(c.gateways) {
		n, _ := strconv.Atoi(strings.Split(listener.read(), "\r\n")[6])
		if stored, _ := strconv.Atoi(strings.Split(reader.do("get", "n"), "\r\n")[1]); seen[n] || stored < n {
			t.Errorf("%d is published while %d is stored; it came before: %t", n, stored, seen[n])
		}
		seen[n] = true
	}
	all.Wait()

	r := in(t, "1", c.gateways[1])
	transaction := func(want string, commands ...string) {
		t.Helper()
		r.want("+OK\r\n", "multi")
		for _, command := range commands {
			r.do(strings.Fields(command)...)
		}
		if got := r.do("exec"); !strings.HasPrefix(got, want) {
			t.Errorf("%q is answered with %q, want %q", commands, got, want)
		}
	}
	r.do("watch", "n")
	reader.do("del", "n")
	transaction("*-1\r\n", "publish n watched")
	transaction("-EXECABORT", "publish n refused", "subscribe n")
	r.do("eval", "redis.call('publish', 'n', 'ended') redis.call('get', 'unnamed')", "0")
	transaction("*4\r\n:1\r\n+OK\r\n:1\r\n:0\r\n", "publish n 1", "set k v", "eval return(redis.call('publish','n',2)) 0", "publish other 3")
	listener.hears(texts("message", "n", "1"), texts("message", "n", "2"))
	listener.hearsNothing()
	r.want("+OK\r\n", "select", "0")
	transaction("*1\r\n:0\r\n", "publish n plain")
}

// A subscriber that does not read is disconnected, and the others get everything.
func TestSubscriberDoesNotRead(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	publisher, deaf, listener := dial(t, c.gateways[0]), dial(t, c.gateways[0]), dial(t, c.gateways[0])
	deaf.do("subscribe", "c")
	listener.do("subscribe", "c")
	payload := strings.Repeat("x", 1<<20)
	for i, receivers := 0, ""; receivers != ":1\r\n"; i++ {
		if i > 100 {
			t.Fatal("100 MiB wait for a subscriber")
		}
		receivers = publisher.do("publish", "c", payload)
		listener.hears(texts("message", "c", payload))
	}
	if _, err := io.Copy(io.Discard, deaf); os.IsTimeout(err) {
		t.Error("the connection is still open")
	}
}

// channelCommands returns a command for channels, or a transaction.
func (g grammar) channelCommands() [][]string {
	names := func(of string, least int) (out []string) {
		for range least + g.IntN(3) {
			out = append(out, strings.Trim(g.one(of), "'"))
		}
		return out
	}
	const channels, patterns = "a b ab a* ''", `* a* ? [ab] a\* b ''`
	publish := func() []string { return []string{"publish", names(channels, 1)[0], g.value()} }
	switch g.IntN(16) {
	case 0, 1:
		return [][]string{append([]string{g.one("subscribe SUBSCRIBE")}, names(channels, 1)...)}
	case 2:
		return [][]string{append([]string{"psubscribe"}, names(patterns, 1)...)}
	case 3, 4:
		return [][]string{append([]string{"unsubscribe"}, names(channels, 0)...)}
	case 5, 6:
		return [][]string{append([]string{"punsubscribe"}, names(patterns, 0)...)}
	case 7:
		return [][]string{append([]string{"pubsub", g.one("channels CHANNELS numpat nosuch")}, names(patterns, 0)...)}
	case 8:
		return [][]string{append([]string{"pubsub", "numsub"}, names(channels, 0)...)}
	case 9:
		return [][]string{strings.Split(g.one("ping ping,x ping,x,y get,k get nosuch subscribe publish,a pubsub client,getname config,set,notify-keyspace-events,K?"), ",")}
	case 10:
		return [][]string{{"reset"}, {"select", "1"}, {"hello", g.one("2 3")}}
	case 11:
		return [][]string{{"multi"}, publish(), {"incr", "n"}, {"pubsub", "numpat"}, publish(), {g.one("exec exec discard")}}
	case 12:
		return [][]string{append([]string{g.one("eval eval eval_ro"), "return {redis.pcall('publish', ARGV[2], ARGV[3]), redis.pcall('subscribe', 'a'), redis.pcall('pubsub', 'numpat')}", "0"}, publish()...)}
	}
	return [][]string{publish()}
}

// exchange sends commands, and returns all that comes until they are answered.
func (c *talk) exchange(commands ...[]string) (replies []string) {
	c.t.Helper()
	var all []byte
	for _, args := range commands {
		all = append(all, resp.Encode(args...)...)
	}
	c.send(append(all, resp.Encode("ping", "the end")...))
	for {
		reply := c.read()
		if strings.Contains(reply, "the end") {
			return append(replies, reply)
		}
		if !strings.Contains(reply, "standalone") { // HELLO shows the number of the connection
			replies = append(replies, reply)
		}
	}
}

// unordered sorts what Redis sends in the order of its hash tables: the names in a list of channels and in the replies to an
// UNSUBSCRIBE of all, and the copies of a message for several patterns. Redis 7.0 also puts the messages that a client sends
// to itself into the middle of the reply to EXEC.
func unordered(args []string, replies []string) []string {
	if name := strings.ToLower(strings.Join(args, " ")); name == "unsubscribe" || name == "punsubscribe" || name == "multi" || strings.HasPrefix(name, "pubsub channels") {
		return slices.Sorted(strings.SplitSeq(strings.Join(replies, ""), "\r\n"))
	}
	for i := 0; i < len(replies); i++ {
		end := i
		for end < len(replies) && strings.Contains(replies[end], "pmessage") {
			end++
		}
		slices.Sort(replies[i:end])
		i = end
	}
	return replies
}

// Three clients, each at another node, send commands at random, and hear the same as three clients of a redis-server.
func TestChannelsBesideRedis(t *testing.T) {
	first, seeds := seedsBesideRedis(t)
	c, address := startCluster(t, 3), resp.StartServer(t, redis8.program(t))
	c.awaitHubs(t)
	var ours, theirs []*talk
	for _, gateway := range c.gateways {
		ours, theirs = append(ours, dial(t, gateway)), append(theirs, dial(t, address))
	}
	for seed := first; seed < first+seeds; seed++ {
		for _, r := range slices.Concat(ours, theirs) {
			r.exchange([]string{"reset"}, []string{"select", "1"})
		}
		g := grammar{rand.New(rand.NewPCG(seed, 2))}
		var history bytes.Buffer
		for range 300 {
			sender, commands := g.IntN(len(ours)), g.channelCommands()
			fmt.Fprintf(&history, "client %d: %q\n", sender, commands)
			for i := range ours {
				who := (sender + i) % len(ours)
				a, b := theirs[who].exchange(commands...), ours[who].exchange(commands...)
				var args []string
				if len(commands) > 0 {
					args, commands = commands[0], nil
				}
				if !slices.Equal(unordered(args, a), unordered(args, b)) {
					t.Fatalf("client %d hears %q, and from Redis %q, after\n%s\nto see it again: KVASIR_REDIS=1 KVASIR_SEED=%d go test -run '^TestChannelsBesideRedis$' ./internal/gateway/redis",
						who, b, a, history.Bytes()[max(0, history.Len()-600):], seed)
				}
			}
		}
	}
}
