package redis_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Commands of a pipeline run at once, and each one behaves as if it ran after those before it.
func TestPipeline(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startCluster(t, 3)
	r := dial(t, c.gateways[0])
	r.want("+OK\r\n", "select", "1")
	var all []byte
	var want strings.Builder
	for i := range 500 {
		key, value := fmt.Sprint("k", i%7), fmt.Sprint(i)
		all = append(all, resp.Encode("set", key, value)...)
		all = append(all, resp.Encode("incrby", key, "2")...)
		all = append(all, resp.Encode("mget", key, "none")...)
		next := fmt.Sprint(i + 2)
		fmt.Fprintf(&want, "+OK\r\n:%s\r\n*2\r\n$%d\r\n%s\r\n$-1\r\n", next, len(next), next)
	}
	all = append(append(all, resp.Encode("dbsize")...), "ping\r\nget k1 \"unbalanced\r\n"...)
	want.WriteString(":7\r\n+PONG\r\n")
	go r.Write(all)
	got := ""
	for len(got) < want.Len() {
		got += r.read()
	}
	if got != want.String() {
		t.Errorf("the pipeline is answered with %.2000q", got)
	}
	if last := r.read(); !strings.HasPrefix(last, "-ERR Protocol error") {
		t.Errorf("a line that is not one is answered with %q", last)
	}
	if _, err := r.Receive(); !errors.Is(err, io.EOF) {
		t.Errorf("after a protocol error: %v, want the end of the connection", err)
	}
}

// The same records are there for clients of both kinds, with their expiries.
func TestSameRecords(t *testing.T) {
	t.Parallel()
	c, ctx := startCluster(t, 1), t.Context()
	r := dial(t, c.gateways[0])
	for db, options := range map[string][]client.CallOption{"0": nil, "1": {client.Namespace("1")}} {
		r.want("+OK\r\n", "select", db)
		if _, err := c.Put(ctx, []byte("ours"), []byte("\x00\xff"), append(options, client.TTL(time.Hour))...); err != nil {
			t.Fatal(err)
		}
		r.want("$2\r\n\x00\xff\r\n", "get", "ours")
		if left, err := strconv.Atoi(strings.Trim(r.do("ttl", "ours"), ":\r\n")); err != nil || left > 3600 || left < 3500 {
			t.Errorf("the value of another client expires in %d seconds, %v; want 3600 at first", left, err)
		}
		at := time.Now().Add(time.Hour).Truncate(time.Millisecond)
		r.want("+OK\r\n", "set", "theirs", "x", "pxat", strconv.FormatInt(at.UnixMilli(), 10))
		v, err := c.Get(ctx, []byte("theirs"), options...)
		if err != nil || string(v.Value) != "x" || v.ExpiresAt.Sub(at).Abs() > time.Minute {
			t.Errorf("a value of a Redis client is %q until %s, %v; want x until %s", v.Value, v.ExpiresAt, err, at)
		}
	}
}

// A value expires at the moment that the command names, however long the command takes. 100 at once take some milliseconds.
func TestMomentOfExpiry(t *testing.T) {
	t.Parallel()
	r := dial(t, startCluster(t, 1).gateways[0])
	at := time.Now().Add(time.Hour).Truncate(time.Second)
	seconds, millis := strconv.FormatInt(at.Unix(), 10), strconv.FormatInt(at.UnixMilli(), 10)
	for db, commands := range [][]string{
		{"set % v exat " + seconds, "set % v pxat " + millis},
		{"set % v pxat " + millis, "set % v get exat " + seconds, "set % v nx pxat " + millis, "getex % exat " + seconds, "getex % pxat " + millis,
			"expireat % " + seconds, "pexpireat % " + millis, "pexpireat % " + millis + " nx"},
	} {
		r.want("+OK\r\n", "select", fmt.Sprint(db))
		for i, command := range commands {
			var all []byte
			const keys = 100
			for k := range keys {
				key := fmt.Sprintf("%d/%d", i, k)
				if !strings.HasPrefix(command, "set") {
					all = append(all, resp.Encode("set", key, "v")...)
				}
				all = append(all, resp.Encode(strings.Fields(strings.Replace(command, "%", key, 1))...)...)
				all = append(all, resp.Encode("pexpiretime", key)...)
			}
			go r.Write(all)
			exact := 0
			for range bytes.Count(all, []byte("\r\n*")) + 1 {
				if r.read() == ":"+millis+"\r\n" {
					exact++
				}
			}
			if exact != keys {
				t.Errorf("in namespace %d, %d of %d values expire at the moment of %q", db, exact, keys, command)
			}
		}
	}
}

// A namespace that cannot read and write in one step refuses what needs it, and says what can.
func TestPlainNamespace(t *testing.T) {
	t.Parallel()
	r := dial(t, startCluster(t, 1).gateways[0])
	for _, command := range []string{
		"set k v nx", "set k v xx", "set k v get", "set k v keepttl", "set k v ifeq x", "setnx k v", "getset k v", "getdel k", "getex k ex 10", "msetnx k v",
		"incr k", "decrby k 2", "incrbyfloat k 1", "append k v", "expire k 10", "persist k", "delifeq k v",
	} {
		if reply := r.do(strings.Fields(command)...); !strings.HasPrefix(reply, "-ERR ") || !strings.Contains(reply, "kvctl namespace set default --redis") {
			t.Errorf("%s is answered with %q", command, reply)
		}
	}
	r.want("+OK\r\n", "mset", "a", "1", "b", "2", "a", "3")
	r.want("*3\r\n$1\r\n3\r\n$1\r\n2\r\n$-1\r\n", "mget", "a", "b", "c")
	r.want(":2\r\n", "del", "a", "b", "a", "c")
	r.want(":0\r\n", "exists", "a", "b")
	if reply := r.do("select", "7"); !strings.HasPrefix(reply, "-ERR there is no namespace \"7\"") {
		t.Errorf("a namespace that does not exist is answered with %q", reply)
	}
}

// A program that ignores the refusal of a SELECT neither reads nor writes another namespace.
func TestRefusedSelect(t *testing.T) {
	t.Parallel()
	r := dial(t, startCluster(t, 1).gateways[0])
	r.want("+OK\r\n", "set", "k", "home")
	r.send(bytes.Join([][]byte{resp.Encode("select", "7"), resp.Encode("set", "k", "stray"), resp.Encode("get", "k"), resp.Encode("flushdb"), resp.Encode("ping")}, nil))
	for i := range 4 {
		if reply := r.read(); !strings.HasPrefix(reply, "-ERR ") {
			t.Errorf("reply %d is %q, want an error", i, reply)
		}
	}
	if reply := r.read(); reply != "+PONG\r\n" {
		t.Errorf("a ping is answered with %q", reply)
	}
	r.want("+OK\r\n", "select", "0")
	r.want("$4\r\nhome\r\n", "get", "k")
	r.do("select", "7")
	r.want("+RESET\r\n", "reset")
	r.want("$4\r\nhome\r\n", "get", "k")
}

// A scan goes on at any node, even if the key at which it stopped has been deleted.
func TestScan(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startCluster(t, 3)
	const records = 300
	first := dial(t, c.gateways[0])
	for i := range records {
		first.want("+OK\r\n", "set", fmt.Sprintf("key:%03d", i), "x")
	}
	nodes := []*talk{first, dial(t, c.gateways[1]), dial(t, c.gateways[2])}
	for _, deletes := range []bool{false, true} {
		found, cursor := map[string]int{}, "0"
		for turn := 0; turn == 0 || cursor != "0"; turn++ {
			if turn > 3*records {
				t.Fatal("the scan does not end")
			}
			reply := strings.Split(nodes[turn%len(nodes)].do("scan", cursor, "match", "key:*", "count", "7"), "\r\n")
			cursor = reply[2]
			for _, word := range reply[3:] {
				if strings.HasPrefix(word, "key:") {
					found[word]++
					if deletes {
						first.want(":1\r\n", "del", word)
					}
				}
			}
		}
		if len(found) != records {
			t.Errorf("deleting is %v: the scan found %d of %d keys", deletes, len(found), records)
		}
	}
	first.want(":0\r\n", "dbsize")
}

// Behind a load balancer each step of a scan may come to another node, and the key at which the last one stopped may have expired.
func TestScanGoesOnElsewhere(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	first, second := dial(t, c.gateways[0]), dial(t, c.gateways[1])
	for i := range 30 {
		first.want("+OK\r\n", "set", fmt.Sprintf("key:%02d", i), "x")
	}
	reply := strings.Split(first.do("scan", "0", "count", "10"), "\r\n")
	first.want(":1\r\n", "del", "key:09")
	if next := second.do("scan", reply[2], "count", "1"); !strings.Contains(next, "key:10") {
		t.Errorf("after %q, another node goes on with %q", reply, next)
	}
}

// Arguments that would have no effect are refused.
func TestArgumentsAreNotIgnored(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	if _, err := c.control.UpdateNamespace(t.Context(), &adminv1.UpdateNamespaceRequest{Name: "1", Settings: &adminv1.NamespaceSettings{FeedMs: new(uint64(3_600_000))}}); err != nil {
		t.Fatal(err)
	}
	r := dial(t, c.gateways[0])
	r.want("+OK\r\n", "select", "1")
	r.becomes("+OK\r\n", "config", "set", "notify-keyspace-events", "KEA")
	r.want("+OK\r\n", "set", "k", "b")
	for _, command := range []string{
		"set k v ifeq a ifeq b", "config set notify-keyspace-events En", "config set notify-keyspace-events KAm",
		"client no-evict maybe", "client no-touch maybe", "client setinfo colour red",
	} {
		if reply := r.do(strings.Fields(command)...); !strings.HasPrefix(reply, "-ERR ") {
			t.Errorf("%s is answered with %q", command, reply)
		}
	}
	for _, command := range []string{"client no-evict ON", "client no-touch off", "client setinfo LIB-VER 1.0", "set k v ifeq b ifeq b"} {
		r.want("+OK\r\n", strings.Fields(command)...)
	}
}

// A cluster can give programs that choose no namespace one in which they can count and lock, from the beginning or later.
func TestDatabase0(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, func(o *orchestrator.Config) { o.Bootstrap.Settings.Database0 = "app" })
	set := func(name string) error {
		_, err := c.control.UpdateSettings(t.Context(), &adminv1.UpdateSettingsRequest{Values: map[string]string{"redis.database_0": name}})
		return err
	}
	r := dial(t, c.gateways[0])
	r.want(":1\r\n", "incr", "k")
	if v, err := c.Get(t.Context(), []byte("k"), client.Namespace("app")); err != nil || string(v.Value) != "1" {
		t.Errorf("app has %q, %v", v.Value, err)
	}
	if _, err := c.control.DropNamespace(t.Context(), &adminv1.DropNamespaceRequest{Name: "app"}); err == nil || !strings.Contains(err.Error(), "database 0") {
		t.Errorf("database 0 is dropped: %v", err)
	}
	for no, verb := range map[string]string{"default": "set", "nowhere": "create"} {
		if err := set(no); err == nil || !strings.Contains(err.Error(), "kvctl namespace "+verb+" "+no+" --redis") {
			t.Errorf("%s becomes database 0: %v", no, err)
		}
	}
	if err := set("-"); err != nil {
		t.Fatal(err)
	}
	r.becomes("$-1\r\n", "get", "k")
	if reply := r.do("incr", "k"); !strings.Contains(reply, "kvctl namespace set default --redis") {
		t.Errorf("incr is answered with %q", reply)
	}
	if err := set("1"); err != nil {
		t.Fatal(err)
	}
	r.becomes(":1\r\n", "incr", "k")
}

// WAIT counts replicas that have everything, and one that is down never does.
func TestWait(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startCluster(t, 3)
	r := dial(t, c.gateways[0])
	r.want(":2\r\n", "wait", "0", "100")
	for i := range 20 {
		r.want("+OK\r\n", "set", fmt.Sprint("k", i), "x")
	}
	r.want(":2\r\n", "wait", "2", "5000")
	r.want("+OK\r\n", "mset", "k0", "y", "k1", "y")
	r.want(":2\r\n", "wait", "2", "5000")
	r.send(append(resp.Encode("set", "k", "x"), resp.Encode("debug", "sleep", "60")...)) // longer than read waits
	if reply := r.read(); reply != "+OK\r\n" {
		t.Errorf("a set before a command that waits is answered with %q", reply)
	}
	r = dial(t, c.gateways[0])
	c.nodes[2].Stop()
	r.want("+OK\r\n", "set", "k", "x")
	r.want(":1\r\n", "wait", "1", "5000")
	r.want(":1\r\n", "wait", "2", "300")
	r.want("+OK\r\n", "select", "1")
	r.want(":1\r\n", "incr", "n")
	r.want(":1\r\n", "wait", "2", "300")
}

// Commands that are too large, cut short or not read to the end harm nobody else.
func TestBounds(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startCluster(t, 1)
	r := dial(t, c.gateways[0])
	t.Run("a value above the limit", func(t *testing.T) {
		go r.Write(append(resp.Encode("set", "large", strings.Repeat("x", 60<<20)), resp.Encode("ping")...))
		if reply := r.read(); !strings.HasPrefix(reply, "-ERR ") || !strings.Contains(reply, "max_value_bytes") {
			t.Errorf("60 MiB are answered with %q", reply)
		}
		if reply := r.read(); reply != "+PONG\r\n" {
			t.Errorf("the next command is answered with %q", reply)
		}
	})
	t.Run("a command of 600 MB", func(t *testing.T) {
		r := dial(t, c.gateways[0])
		r.send([]byte("*3\r\n$3\r\nset\r\n$1\r\nk\r\n$600000000\r\nxxx"))
		if reply := r.read(); reply != "-ERR Protocol error: invalid bulk length\r\n" {
			t.Errorf("it is answered with %q", reply)
		}
	})
	t.Run("large values", func(t *testing.T) {
		value := strings.Repeat("y", 1<<20)
		r.want("+OK\r\n", "set", "large", value)
		var all []byte
		for range 100 {
			all = append(all, resp.Encode("get", "large")...)
		}
		go r.Write(all)
		want := fmt.Sprintf("$%d\r\n%s\r\n", len(value), value)
		for i := range 100 {
			if reply := r.read(); reply != want {
				t.Fatalf("get %d of 100 is answered with %.100q", i, reply)
			}
		}
	})
	t.Run("a command too large, and a number without end", func(t *testing.T) {
		r := dial(t, c.gateways[0])
		go r.Write(fmt.Appendf(nil, "*3\r\n$67108864\r\n%s\r\n$%s", strings.Repeat("x", 64<<20), strings.Repeat("1", 9000)))
		if reply := r.read(); !strings.HasPrefix(reply, "-ERR Protocol error") {
			t.Errorf("it is answered with %q", reply)
		}
	})
	t.Run("one value again and again", func(t *testing.T) {
		args := []string{"mget"}
		for range 1000 {
			args = append(args, "large")
		}
		if reply := r.do(args...); !strings.HasPrefix(reply, "-ERR the values have more than 32 MiB") {
			t.Errorf("1000 MiB are answered with %.100q", reply)
		}
		var all []byte
		for range 100 {
			all = append(all, resp.Encode("getex", "large")...)
		}
		go r.Write(all)
		for range 100 {
			if reply := r.read(); len(reply) < 1<<20 {
				t.Fatalf("a value is answered with %.100q", reply)
			}
		}
	})
	t.Run("clients that do not read", func(t *testing.T) {
		var all []byte
		for range 1000 {
			all = append(all, resp.Encode("get", "large")...)
		}
		for range 20 {
			dial(t, c.gateways[0]).send(all)
		}
		r.want("$-1\r\n", "get", "small")
	})
	t.Run("idle ones and halves of commands", func(t *testing.T) {
		for range 500 {
			dial(t, c.gateways[0]).send([]byte("*2\r\n$3\r\nget\r\n$1000\r\nx"))
		}
		r.want("$-1\r\n", "get", "small")
	})
}

// 32 workers count and take locks at all nodes, and one node stops. make chaos does it for longer, and kills.
func TestCountersAndLocks(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startCluster(t, 3)
	var wg sync.WaitGroup
	var holder sync.Mutex
	const workers, rounds = 16, 20
	for w := range workers {
		wg.Go(func() {
			r, me := dial(t, c.gateways[w%2]), fmt.Sprint("worker", w)
			r.want("+OK\r\n", "select", "1")
			for range rounds {
				for end := time.Now().Add(5 * time.Minute); r.do("set", "lock", me, "nx", "px", "60000") != "+OK\r\n"; time.Sleep(time.Millisecond) {
					if time.Now().After(end) {
						t.Errorf("%s never gets the lock", me)
						return
					}
				}
				if !holder.TryLock() {
					t.Error("two workers hold the lock")
					return
				}
				if reply := r.do("incr", "count"); reply[0] != ':' {
					t.Errorf("INCR is answered with %q", reply)
				}
				holder.Unlock()
				r.want(":1\r\n", "delifeq", "lock", me)
			}
		})
	}
	c.nodes[2].Stop()
	wg.Wait()
	r := dial(t, c.gateways[0])
	r.want("+OK\r\n", "select", "1")
	r.want(fmt.Sprintf("$3\r\n%d\r\n", workers*rounds), "get", "count")
}

// A program whose lock has passed to another one cannot release it, at whatever moment of DELIFEQ that happens.
func TestReleaseOfALostLock(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startCluster(t, 1)
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	for range 4 {
		wg.Go(func() {
			r := dial(t, c.gateways[0])
			for r.want("+OK\r\n", "select", "1"); ctx.Err() == nil; {
				r.do("delifeq", "lock", "old")
			}
		})
	}
	r := dial(t, c.gateways[0])
	r.want("+OK\r\n", "select", "1")
	for range 1000 {
		r.want("+OK\r\n", "set", "lock", "new")
		if had := r.do("getset", "lock", "old"); had != "$3\r\nnew\r\n" {
			t.Fatalf("the lock of its new holder has become %q", had)
		}
	}
}

// A client that is no client of Redis gets an error, and the node goes on.
func TestStrangers(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	for _, hello := range []string{"GET / HTTP/1.1\r\nHost: x\r\n\r\n", "\x16\x03\x01\x02\x00", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "*1\r\n$-5\r\n", "*99999999\r\n", "$5 hello", "\r\n\r\n*0\r\n*-1\r\n"} {
		conn, err := net.Dial("tcp", c.gateways[0])
		if err != nil {
			t.Fatal(err)
		}
		_, err = io.Copy(conn, strings.NewReader(hello))
		if err == nil {
			err = conn.(*net.TCPConn).CloseWrite()
		}
		if err == nil {
			err = conn.SetReadDeadline(time.Now().Add(5 * time.Second))
		}
		if err != nil {
			t.Fatal(err)
		}
		answer, err := io.ReadAll(conn)
		understood := len(answer) == 0 || bytes.HasPrefix(answer, []byte("-ERR "))
		if strings.Contains(hello, " HTTP/") { // such a client is told the right port, in its own protocol
			understood = bytes.HasPrefix(answer, []byte("HTTP/1.1 421 ")) && bytes.Contains(answer, []byte("WRONG_PORT"))
		}
		if err != nil || !understood {
			t.Errorf("%q is answered with %q, %v", hello, answer, err)
		}
		conn.Close()
	}
	dial(t, c.gateways[0]).want("+PONG\r\n", "ping")
}

// A node stops at once, whatever its clients are doing.
func TestStop(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	dial(t, c.gateways[0]).want("+PONG\r\n", "ping")
	dial(t, c.gateways[0]).send([]byte("*2\r\n$3\r\nget\r\n$1000\r\nx"))
	whole := dial(t, c.gateways[0]) // has had a deadline
	whole.send([]byte("*1\r\n$4\r\npi"))
	time.Sleep(20 * time.Millisecond)
	whole.send([]byte("ng\r\n"))
	if reply := whole.read(); reply != "+PONG\r\n" {
		t.Errorf("a ping in two parts is answered with %q", reply)
	}
	dial(t, c.gateways[0]).send(resp.Encode("debug", "sleep", "60"))
	deaf := dial(t, c.gateways[0]) // does not read its replies
	deaf.want("+OK\r\n", "set", "large", strings.Repeat("x", 1<<20))
	deaf.send(bytes.Repeat(resp.Encode("get", "large"), 100))
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		c.nodes[0].Stop()
	}()
	select {
	case <-stopped:
	case <-time.After(20 * time.Second): // more than the node gives to what has begun
		t.Fatal("the node does not stop")
	}
}
