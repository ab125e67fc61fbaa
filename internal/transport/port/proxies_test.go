package port_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/proxies"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

// The least that makes a proxy pass requests on.
const (
	nginxServers   = "upstream nodes { server 10.0.0.1:1; server 10.0.0.2:1; server 10.0.0.3:1; }\n"
	haproxyServers = " server a 10.0.0.1:1%[1]s\n server b 10.0.0.2:1%[1]s\n server c 10.0.0.3:1%[1]s\n"
)

var (
	bareTCP = map[proxies.Program]string{
		proxies.Nginx:   "stream {\n" + nginxServers + "server { listen 1; proxy_pass nodes; } }",
		proxies.HAProxy: "listen nodes\n bind :1\n mode tcp\n" + fmt.Sprintf(haproxyServers, ""),
	}
	bareHTTP2 = map[proxies.Program]string{
		proxies.Nginx:   "http {\n" + nginxServers + "server { listen 1 http2; location / { grpc_pass grpc://nodes; } } }",
		proxies.HAProxy: "listen nodes\n bind :1 proto h2\n" + fmt.Sprintf(haproxyServers, " proto h2"),
	}
)

// fixedRecords is how many records a scan has to find.
const fixedRecords = 40

// worker uses a cluster through one proxy. Its keys begin with its name.
type worker struct {
	t    *testing.T
	name string
	// rounds counts the rounds in which all requests were answered. failure is why the last other one has failed.
	rounds  atomic.Int64
	failure atomic.Pointer[error]
	// counted is the last value of its counter, and unsure how many increments since then may have taken effect.
	counted, unsure int64
	// watched is the last value of the counter that its watch has told.
	watched atomic.Int64
}

// Each node is killed in turn, so every connection through a proxy breaks at least once.
func TestBehindProxies(t *testing.T) {
	t.Parallel()
	c := start(t, "--nodes=3")
	db := connect(t, c.nodes[0].ClientAddr)
	for i := range fixedRecords {
		_, err := db.Put(t.Context(), fmt.Appendf(nil, "fixed/%02d", i), make([]byte, 100), shop)
		must(t, err)
	}
	var redis, grpc []string
	for _, n := range c.nodes {
		redis, grpc = append(redis, n.RedisAddr), append(grpc, n.ClientAddr)
	}
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	var workers, watchers []*worker
	add := func(format string, args ...any) *worker {
		workers = append(workers, &worker{t: t, name: fmt.Sprintf(format, args...)})
		return workers[len(workers)-1]
	}
	for _, program := range []proxies.Program{proxies.Nginx, proxies.HAProxy} {
		for i, config := range append(proxies.Blocks(t, "Redis", program), bareTCP[program]) {
			w, address := add("redis/%s%d/", program, i), proxies.Start(t, program, config, redis...)
			running.Go(func() { w.useRedis(ctx, address) })
		}
		for i, config := range append(proxies.Blocks(t, "gRPC", program), bareTCP[program], bareHTTP2[program]) {
			w, address := add("grpc/%s%d/", program, i), proxies.Start(t, program, config, grpc...)
			db := connect(t, address, client.WithDialer(func(ctx context.Context, to string) (net.Conn, error) {
				if to != address {
					return nil, errors.New("only the proxy can be reached")
				}
				return rpc.NetDialer(ctx, to)
			}))
			running.Go(func() { w.repeat(ctx, func(n int) error { return w.grpcRound(ctx, db, n) }) })
			running.Go(func() { w.watch(ctx, db) })
			watchers = append(watchers, w)
		}
	}
	advance := func() {
		t.Helper()
		var goals []int64
		for _, w := range workers {
			goals = append(goals, w.rounds.Load()+2)
		}
		for i, w := range workers {
			eventually(t, w, func() bool { return w.rounds.Load() >= goals[i] })
		}
	}
	advance()
	for _, n := range c.nodes {
		must(t, c.Kill(ctx, n.Name))
		advance()
		_, err := c.Start(ctx, n.Name)
		must(t, errors.Join(err, c.WaitReady(ctx)))
	}
	advance()
	for _, w := range watchers {
		goal := w.rounds.Load() // each round has counted
		eventually(t, w.name+" has watched its counter", func() bool { return w.watched.Load() >= goal })
	}
}

func (w *worker) String() string {
	if err := w.failure.Load(); err != nil {
		return fmt.Sprintf("%s continues after: %v", w.name, *err)
	}
	return w.name + " continues"
}

// repeat runs rounds until ctx ends. A round may fail, but must get no wrong answer.
func (w *worker) repeat(ctx context.Context, round func(n int) error) {
	for n := 0; ctx.Err() == nil; n++ {
		if err := round(n); err != nil {
			w.failure.Store(&err)
		} else {
			w.rounds.Add(1)
		}
		time.Sleep(20 * time.Millisecond) // leaves the processors to the nodes
	}
}

// count checks the result of an increment.
func (w *worker) count(value int64, err error) error {
	if err != nil {
		w.unsure++
		return err
	}
	if value <= w.counted || value > w.counted+1+w.unsure {
		w.t.Errorf("%s counts %d after %d and %d increments without an answer", w.name, value, w.counted, w.unsure)
	}
	w.counted, w.unsure = value, w.unsure-(value-w.counted-1)
	return nil
}

func (w *worker) useRedis(ctx context.Context, address string) {
	var r *resp.Conn
	w.repeat(ctx, func(n int) error {
		if r == nil {
			conn, err := rpc.NetDialer(ctx, address)
			if err != nil {
				return err
			}
			context.AfterFunc(ctx, func() { conn.Close() })
			r = resp.New(conn)
		}
		err := w.redisRound(r, n)
		if err != nil {
			r.Close()
			r = nil
		}
		return err
	})
}

func (w *worker) redisRound(r *resp.Conn, n int) (err error) {
	do := func(args ...string) (reply string) {
		if err == nil {
			if reply, err = r.Do(args...); strings.HasPrefix(reply, "-") {
				err = errors.New(reply)
			}
		}
		return reply
	}
	check := func(want string, args ...string) {
		if got := do(args...); err == nil && !strings.HasPrefix(got, want) {
			w.t.Errorf("%s: %.50q is answered with %.50q, want %.50q", w.name, args, got, want)
		}
	}
	if check("+OK", "select", "shop"); err != nil {
		return err
	}
	counted, _ := strconv.ParseInt(strings.Trim(do("incr", w.name+"count"), ":\r\n"), 10, 64)
	err = w.count(counted, err)
	key, value := fmt.Sprint(w.name, n), strings.Repeat(fmt.Sprint(n, " "), 10_000)
	check("+OK", "set", key, value)
	check(fmt.Sprintf("$%d\r\n%s\r\n", len(value), value), "get", key)
	check(fmt.Sprintf("*%d\r\n", fixedRecords), "keys", "fixed/*")
	return err
}

func (w *worker) grpcRound(ctx context.Context, db *client.Client, n int) error {
	counted, err := db.Increment(ctx, []byte(w.name+"count"), 1, shop)
	if err := w.count(counted.Value, err); err != nil {
		return err
	}
	// A large value takes a connection of its own, and so another node. The namespace is not conditional: the last write wins.
	key, value := []byte(w.name), fmt.Appendf(make([]byte, n%2*rpc.LargeBytes), "%d", n)
	if _, err := db.Put(ctx, key, value, client.Namespace("default")); err != nil {
		return err
	}
	if got, err := db.Get(ctx, key, client.Namespace("default")); err != nil {
		return err
	} else if !bytes.Equal(got.Value, value) {
		w.t.Errorf("%s reads %q after it has written %d", w.name, bytes.TrimLeft(got.Value, "\x00"), n)
	}
	var keys []string
	for rec, err := range db.Scan(ctx, client.Range{Prefix: []byte("fixed/")}, shop) {
		if err != nil {
			return err
		}
		keys = append(keys, string(rec.Key))
	}
	if len(slices.Compact(keys)) != fixedRecords {
		w.t.Errorf("%s has scanned %q", w.name, keys)
	}
	return nil
}

// watch follows the counter. The watch must not end.
func (w *worker) watch(ctx context.Context, db *client.Client) {
	var err error
	var change client.Change
	for change, err = range db.Watch(ctx, client.Range{Prefix: []byte(w.name + "count")}, shop, client.FromStart()) {
		if change.Kind == client.Stored {
			n, _ := strconv.ParseInt(string(change.Value), 10, 64)
			w.watched.Store(max(w.watched.Load(), n))
		}
	}
	if ctx.Err() == nil {
		w.t.Errorf("the watch of %s has ended: %v", w.name, err)
	}
}
