package client_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// world runs a test in a bubble with a simulated cluster.
func world(t *testing.T, cfg sim.Config, test func(t *testing.T, w *sim.World)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := sim.New(t, cfg)
		defer w.Close()
		time.Sleep(2 * time.Second)
		test(t, w)
	})
}

// within returns a context without a deadline that is cancelled all the same.
func within(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(d, cancel)
	return ctx
}

func TestSetTTL(t *testing.T) {
	world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		c := w.Client()
		defer c.Close()
		ctx, k := context.Background(), []byte("k")
		for _, opts := range [][]client.CallOption{nil, {client.Traced()}} {
			if _, err := c.SetTTL(ctx, []byte("absent"), time.Hour, opts...); !errors.Is(err, client.ErrNotFound) {
				t.Errorf("a TTL for nothing: %v", err)
			}
		}
		put, err := c.Put(ctx, k, []byte("v"))
		if err != nil {
			t.Fatal(err)
		}
		last := put.Version
		for _, ttl := range []time.Duration{time.Hour, time.Minute, client.Never, time.Second} {
			time.Sleep(time.Millisecond) // two changes within one would share a version
			now := time.Now()
			r, err := c.SetTTL(ctx, k, ttl, client.W("one"), client.MinVersion(last))
			if err != nil || r.Version.Compare(last) < 0 || r.Version.Timestamp != put.Version.Timestamp {
				t.Fatalf("TTL %s: %+v, %v, after version %s", ttl, r, err, last)
			}
			last = r.Version
			v, err := c.Get(ctx, k, client.R("one"), client.MinVersion(last))
			if err != nil || string(v.Value) != "v" || v.Receipt.Version != last {
				t.Fatalf("TTL %s: %+v, %v", ttl, v, err)
			}
			if off := v.ExpiresAt.Sub(now) - ttl; ttl == client.Never && !v.ExpiresAt.IsZero() || ttl != client.Never && off.Abs() > time.Second {
				t.Errorf("TTL %s: expires at %s", ttl, v.ExpiresAt)
			}
		}
		for _, ttl := range []time.Duration{-time.Second, time.Microsecond, 200 * 365 * 24 * time.Hour} {
			if _, err := c.SetTTL(ctx, k, ttl); !errors.Is(err, client.ErrInvalidArgument) || errors.Is(err, client.ErrOutcomeUnknown) {
				t.Errorf("TTL %s: %v", ttl, err)
			}
		}
		time.Sleep(3 * time.Second)
		if _, err := c.SetTTL(ctx, k, time.Hour); !errors.Is(err, client.ErrNotFound) {
			t.Errorf("a TTL for what has expired: %v", err)
		}
	})
}

func TestTypedErrors(t *testing.T) {
	world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		c := w.Client()
		defer c.Close()
		ctx := context.Background()
		k := []byte("k")
		put := func(key, value []byte, opts ...client.CallOption) error {
			_, err := c.Put(ctx, key, value, opts...)
			return err
		}
		get := func(opts ...client.CallOption) error { _, err := c.Get(ctx, k, opts...); return err }
		batch := func(ops ...client.Operation) error { _, err := c.Batch(ctx, ops); return err }
		for name, tc := range map[string]struct {
			err    error
			want   error
			detail string
		}{
			"absent key":         {get(), client.ErrNotFound, ""},
			"empty key":          {put(nil, nil), client.ErrInvalidArgument, "limit"},
			"large value":        {put(k, make([]byte, 2<<20)), client.ErrInvalidArgument, "limit"},
			"unknown namespace":  {put(k, nil, client.Namespace("nope")), client.ErrNamespaceNotFound, "namespace"},
			"bad quorum":         {put(k, nil, client.W("101%")), client.ErrInvalidArgument, "value"},
			"quorum above N":     {put(k, nil, client.W("4")), client.ErrInvalidArgument, "n"},
			"negative TTL":       {put(k, nil, client.TTL(-time.Second)), client.ErrInvalidArgument, "field"},
			"TTL below 1ms":      {put(k, nil, client.TTL(time.Microsecond)), client.ErrInvalidArgument, "field"},
			"batch TTL below 0":  {batch(client.Operation{Key: k, TTL: -time.Second}), client.ErrInvalidArgument, "operation"},
			"batch TTL < 1ms":    {batch(client.Operation{Key: k, TTL: 500 * time.Microsecond}), client.ErrInvalidArgument, "operation"},
			"duplicate key":      {batch(client.Operation{Key: k}, client.Operation{Key: k}), client.ErrInvalidArgument, "operation"},
			"unknown replica":    {get(client.FromReplica("node9")), nil, "node"},
			"version of nowhere": {get(client.MinVersion(client.Version{Timestamp: 1 << 60, Incarnation: 1})), client.ErrUnavailable, ""},
		} {
			if tc.err == nil || tc.want != nil && !errors.Is(tc.err, tc.want) {
				t.Errorf("%s: error %v, want %v", name, tc.err, tc.want)
			}
			var e *client.Error
			if tc.detail != "" && (!errors.As(tc.err, &e) || e.Details[tc.detail] == "") {
				t.Errorf("%s: no detail %s in %+v", name, tc.detail, e)
			}
			if errors.Is(tc.err, client.ErrOutcomeUnknown) {
				t.Errorf("%s: a refusal is reported as an unknown outcome", name)
			}
		}
		if _, _, err := c.ScanPage(ctx, client.Range{Limit: -1}, nil); !errors.Is(err, client.ErrInvalidArgument) {
			t.Errorf("negative limit: %v", err)
		}
	})
}

// Each client keeps to one replica, so that its calls share frames and syncs, and all replicas have clients. Many calls at once
// are spread.
func TestCallsAreSpreadOverReplicas(t *testing.T) {
	slow.Test(t)
	world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		const calls = 60
		nodes := map[string]int{}
		for range 30 {
			c, err := client.New(context.Background(), []string{w.Host("node1") + ":7400"}, client.WithDialer(w.Net.Dialer("10.0.2.99")))
			if err != nil {
				t.Fatal(err)
			}
			served := map[string]int{}
			for i := range calls {
				served[coordinator(t, c, i)]++
			}
			for node, n := range served {
				if n >= calls-10 {
					nodes[node]++
				}
			}
			c.Close()
		}
		if len(nodes) != 3 || nodes["node1"]+nodes["node2"]+nodes["node3"] < 25 {
			t.Errorf("clients that keep to a node: %v", nodes)
		}
		c := w.Client()
		defer c.Close()
		coordinator(t, c, 0)
		served, by := map[string]int{}, make(chan string)
		for i := range 300 {
			go func() { by <- coordinator(t, c, i) }()
		}
		for range 300 {
			served[<-by]++
		}
		if len(served) != 3 || min(served["node1"], served["node2"], served["node3"]) < 60 {
			t.Errorf("calls at once by node: %v", served)
		}
	})
}

// coordinator writes a key, and returns which node coordinated that.
func coordinator(t *testing.T, c *client.Client, key int) string {
	receipt, err := c.Put(context.Background(), fmt.Appendf(nil, "k%d", key), nil)
	if err != nil {
		t.Error(err)
	}
	return receipt.Coordinator
}

// Clients keep to no node that is far, and return to it once it is near.
func TestFarNodesAreAskedSeldom(t *testing.T) {
	slow.Test(t)
	world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		far := w.Host("node3")
		w.Net.SetLatency(func(from, to string) (base, jitter time.Duration) {
			if from == far || to == far {
				return 20 * time.Millisecond, 0
			}
			return time.Millisecond, 0
		})
		clients := make([]*client.Client, 30)
		for i := range clients {
			clients[i] = w.Client()
			defer clients[i].Close()
		}
		served := func() (n int) {
			for i := range 600 {
				if coordinator(t, clients[i%len(clients)], i) == "node3" {
					n++
				}
			}
			return n
		}
		served() // at first each client measures all nodes
		if n := served(); n > 60 {
			t.Errorf("%d of 600 operations went to the far node", n)
		}
		w.Net.SetLatency(func(string, string) (base, jitter time.Duration) { return time.Millisecond, 0 })
		time.Sleep(10 * time.Second)
		if n := served(); n < 60 {
			t.Errorf("%d of 600 operations went to the node that is no longer far", n)
		}
	})
}

func TestNoCluster(t *testing.T) {
	world(t, sim.Config{Seed: 1, Nodes: 1, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		dial := client.WithDialer(w.Net.Dialer("10.0.2.1"))
		for _, endpoints := range [][]string{nil, {"10.9.9.9:1"}, {"nonsense"}} {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			_, err := client.New(ctx, endpoints, dial)
			cancel()
			if !errors.Is(err, client.ErrNoCluster) && !errors.Is(err, client.ErrInvalidArgument) {
				t.Errorf("endpoints %v: %v", endpoints, err)
			}
			if len(endpoints) > 0 && !strings.Contains(err.Error(), endpoints[0]) {
				t.Errorf("%v does not name the endpoint", err)
			}
		}
		// One that answers is enough.
		c, err := client.New(context.Background(), []string{"10.9.9.9:1", w.Endpoints()[0]}, dial)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := c.Put(context.Background(), []byte("k"), nil); err != nil {
			t.Error(err)
		}
		c.Close()
		c.Close()
		if _, err := c.Get(context.Background(), []byte("k")); !errors.Is(err, client.ErrClosed) {
			t.Errorf("after Close: %v", err)
		}
	})
}

// Where the nodes' own addresses cannot be reached, as from outside a container
// network, the endpoints serve every key.
func TestEndpointsServeWhenNodesCannotBeReached(t *testing.T) {
	world(t, sim.Config{Seed: 2, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		inside := w.Net.Dialer("10.0.2.1")
		forwarded := map[string]string{"192.168.0.1:7500": w.Endpoints()[0], "192.168.0.1:7510": w.Endpoints()[1]}
		dial := func(ctx context.Context, address string) (net.Conn, error) {
			if to, ok := forwarded[address]; ok {
				return inside(ctx, to)
			}
			return nil, errors.New("no route to host")
		}
		c, err := client.New(context.Background(), []string{"192.168.0.1:7500", "192.168.0.1:7510"}, client.WithDialer(dial))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		for i := range 50 {
			if _, err := c.Put(context.Background(), fmt.Append(nil, i), []byte("v")); err != nil {
				t.Fatal(err)
			}
		}
		w.Crash("node1", sim.Kill)
		for i := range 50 {
			ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
			if v, err := c.Get(ctx, fmt.Append(nil, i)); err != nil || string(v.Value) != "v" {
				t.Fatalf("get %d: %q, %v", i, v.Value, err)
			}
			cancel()
		}
	})
}

// Too few live replicas: the client asks the nodes, waits as long as it is told to
// be patient, and says how many of how many.
func TestPatience(t *testing.T) {
	world(t, sim.Config{Seed: 3, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		w.Crash("node2", sim.Kill)
		time.Sleep(3 * time.Second)
		batch := []client.Operation{{Key: []byte("k")}}
		for _, patience := range []time.Duration{0, time.Second, 3 * time.Second} {
			c := w.Client(client.WithPatience(patience))
			start := time.Now()
			_, err := c.Put(context.Background(), []byte("k"), nil, client.W("all"))
			took := time.Since(start)
			if !errors.Is(err, client.ErrUnavailable) || errors.Is(err, client.ErrOutcomeUnknown) || !strings.Contains(err.Error(), "2 of 3") {
				t.Errorf("error = %v", err)
			}
			if took < patience || took > patience+time.Second {
				t.Errorf("patience %s: refused after %s", patience, took)
			}
			start = time.Now()
			results, err := c.Batch(within(t, time.Minute), batch, client.W("all"))
			took = time.Since(start)
			if err != nil || !errors.Is(results[0].Err, client.ErrUnavailable) || errors.Is(results[0].Err, client.ErrOutcomeUnknown) {
				t.Errorf("batch: %v, %v", results, err)
			}
			if took < patience || took > patience+time.Second {
				t.Errorf("patience %s: batch refused after %s", patience, took)
			}
			c.Close()
		}
		// Without a deadline in the context, the client's ends what patience would not.
		c := w.Client(client.WithPatience(20 * time.Second))
		defer c.Close()
		start := time.Now()
		results, err := c.Batch(within(t, time.Minute), batch, client.W("all"))
		if took := time.Since(start); err != nil || results[0].Err == nil || took > 6*time.Second {
			t.Errorf("batch: %v, %v after %s", results, err, took)
		}
		// A replica that comes back in time serves the request.
		go func() {
			time.Sleep(2 * time.Second)
			w.Start("node2")
		}()
		ctx, cancel := context.WithTimeout(context.Background(), 15*time.Second)
		defer cancel()
		if _, err := c.Put(ctx, []byte("k"), nil, client.W("all")); err != nil {
			t.Error(err)
		}
	})
}

// Two nodes are silent for a moment, as on an overloaded machine. The time that a request spends waiting for them does not count
// against its patience, so it is still repeated after the third node has refused it.
func TestPatienceBeginsWithTheFirstRefusal(t *testing.T) {
	slow.Test(t)
	world(t, sim.Config{Seed: 3, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		for name, write := range map[string]func(*client.Client) error{
			"put": func(c *client.Client) error {
				_, err := c.Put(t.Context(), []byte("k"), nil)
				return err
			},
			"batch": func(c *client.Client) error {
				results, err := c.Batch(t.Context(), []client.Operation{{Key: []byte("k")}})
				if err != nil {
					return err
				}
				return results[0].Err
			},
		} {
			for _, silent := range [][]string{{"node1", "node2"}, {"node1", "node3"}, {"node2", "node3"}} {
				c := w.Client(client.WithPatience(2*time.Second), client.WithTimeout(time.Minute))
				for _, node := range silent {
					w.Pause(node)
					time.AfterFunc(3*time.Second, func() { w.Resume(node) })
				}
				if err := write(c); err != nil {
					t.Errorf("%s while %v are silent: %v", name, silent, err)
				}
				c.Close()
				time.Sleep(30 * time.Second)
			}
		}
	})
}

func TestWithoutRetriesAnUnknownOutcomeStaysOne(t *testing.T) {
	world(t, sim.Config{Seed: 4, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		c := w.Client()
		defer c.Close()
		for i := range 20 {
			c.Put(context.Background(), fmt.Append(nil, i), nil) // links to all nodes are up
		}
		// Replies are lost from now on.
		for i := range 3 {
			w.Net.Cut(w.Host(fmt.Sprint("node", i+1)), "10.0.2.1")
		}
		start := time.Now()
		_, err := c.Put(context.Background(), []byte("k"), nil, client.WithoutRetries())
		if !errors.Is(err, client.ErrOutcomeUnknown) || time.Since(start) > 3*time.Second {
			t.Errorf("after %s: %v", time.Since(start), err)
		}
		ctx, cancel := context.WithTimeout(context.Background(), 4*time.Second)
		defer cancel()
		_, err = c.Put(ctx, []byte("k"), nil)
		if !errors.Is(err, client.ErrOutcomeUnknown) || !errors.Is(err, client.ErrTimeout) && !errors.Is(err, client.ErrUnavailable) {
			t.Errorf("with retries: %v", err)
		}
		short, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
		defer cancel()
		_, err = c.Put(short, []byte("k"), nil)
		if !errors.Is(err, client.ErrOutcomeUnknown) || !strings.Contains(err.Error(), "may or may not have taken effect") {
			t.Errorf("with a short deadline: %v", err)
		}
	})
}

// A batch whose first attempt lost its reply may have been written, whatever the
// attempts after it say.
func TestBatchRemembersThatItMayBeWritten(t *testing.T) {
	world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		const outside = "10.0.2.9"
		c, err := client.New(context.Background(), w.Endpoints(), client.WithDialer(w.Net.Dialer(outside)))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := c.Put(context.Background(), []byte("warm"), nil); err != nil {
			t.Fatal(err)
		}
		for _, node := range []string{"node2", "node3"} { // the client has only node1, which does not know yet
			w.Net.Cut(outside, w.Host(node))
			w.Net.Cut(w.Host(node), outside)
		}
		time.Sleep(2 * time.Second)
		w.Isolate("node2")
		w.Isolate("node3")
		results, err := c.Batch(context.Background(), []client.Operation{{Key: []byte("a"), Value: []byte("v")}})
		if err != nil || len(results) != 1 || results[0].Err == nil {
			t.Fatalf("batch: %v, %v", results, err)
		}
		v, err := c.Get(context.Background(), []byte("a"), client.FromReplica("node1"))
		if err != nil || string(v.Value) != "v" {
			t.Fatalf("node1 has %q, %v: the test shows nothing", v.Value, err)
		}
		if !errors.Is(results[0].Err, client.ErrOutcomeUnknown) {
			t.Errorf("a record was left by a batch that reports %v", results[0].Err)
		}
	})
}

// A node that holds no replica of a key is not asked for it again.
func TestReplicaThatHoldsNone(t *testing.T) {
	world(t, sim.Config{Seed: 8, Nodes: 4, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		c := w.Client()
		defer c.Close()
		if _, err := c.Put(context.Background(), []byte("k"), nil); err != nil {
			t.Fatal(err)
		}
		without := 0
		for i := range 4 {
			start := time.Now()
			_, err := c.Get(context.Background(), []byte("k"), client.FromReplica(fmt.Sprintf("node%d", i+1)))
			if err == nil {
				continue
			}
			without++
			var e *client.Error
			if !errors.As(err, &e) || e.Reason != "NOT_OWNER" || errors.Is(err, client.ErrTimeout) || time.Since(start) > time.Second {
				t.Errorf("after %s: %v", time.Since(start), err)
			}
		}
		if without != 1 {
			t.Errorf("%d of 4 nodes hold no replica", without)
		}
	})
}

// Many answers may show at once that the topology has changed: a client asks for it
// once.
func TestOneRefreshAtATime(t *testing.T) {
	world(t, sim.Config{Seed: 9, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		w.Net.SetLatency(func(string, string) (time.Duration, time.Duration) { return 500 * time.Microsecond, 0 })
		inside := w.Net.Dialer("10.0.2.1")
		var dials atomic.Int64
		c, err := client.New(context.Background(), w.Endpoints(), client.WithDialer(func(ctx context.Context, address string) (net.Conn, error) {
			dials.Add(1)
			return inside(ctx, address)
		}))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		ctx, cancel := context.WithCancel(context.Background())
		var writers sync.WaitGroup
		for i := range 64 {
			writers.Go(func() {
				for ctx.Err() == nil {
					c.Put(ctx, fmt.Append(nil, i), nil)
				}
			})
		}
		time.Sleep(100 * time.Millisecond)
		before := dials.Load()
		if _, err := w.Control("orch1").CreateNamespace(ctx, &adminv1.CreateNamespaceRequest{Name: "x"}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(100 * time.Millisecond)
		if n := dials.Load() - before; n > 3 {
			t.Errorf("one change made the client open %d connections", n)
		}
		cancel()
		writers.Wait()
	})
}

func TestScanIterator(t *testing.T) {
	world(t, sim.Config{Seed: 5, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		c := w.Client()
		defer c.Close()
		ctx := context.Background()
		var ops []client.Operation
		for i := range 2500 {
			ops = append(ops, client.Operation{Key: fmt.Appendf(nil, "k%05d", i), Value: []byte("v")})
		}
		results, err := c.Batch(ctx, ops)
		if err != nil || len(results) != 2500 || results[0].Err != nil || results[0].Version.IsZero() {
			t.Fatalf("%d results, %v", len(results), err)
		}
		n := 0
		for rec, err := range c.Scan(ctx, client.Range{Prefix: []byte("k")}) {
			if err != nil || string(rec.Key) != fmt.Sprintf("k%05d", n) || string(rec.Value) != "v" {
				t.Fatalf("record %d: %s, %v", n, rec.Key, err)
			}
			n++
		}
		if n != 2500 {
			t.Errorf("%d records", n)
		}
		// Stopping early is fine, and pages can be taken up later.
		for range c.Scan(ctx, client.Range{}) {
			break
		}
		for rec := range c.Scan(ctx, client.Range{}) { // also while the next page is being read
			if string(rec.Key) == "k01500" {
				break
			}
		}
		page, token, err := c.ScanPage(ctx, client.Range{Limit: 1800, KeysOnly: true}, nil)
		if err != nil || len(page) != 1800 || len(token) == 0 || page[0].Value != nil {
			t.Fatalf("page of %d, token %x, %v", len(page), token, err)
		}
		rest, token, err := c.ScanPage(ctx, client.Range{Limit: 1800, KeysOnly: true}, token)
		if err != nil || len(token) != 0 || len(page)+len(rest) != 2500 {
			t.Errorf("%d and %d records, token %x, %v", len(page), len(rest), token, err)
		}
		canceled, cancel := context.WithCancel(ctx)
		cancel()
		for _, err := range c.Scan(canceled, client.Range{}) {
			if err == nil {
				t.Error("a cancelled scan goes on")
			}
		}
	})
}

func TestTrace(t *testing.T) {
	world(t, sim.Config{Seed: 6, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		c := w.Client()
		defer c.Close()
		ctx := context.Background()
		r, err := c.Put(ctx, []byte("k"), []byte("v"), client.Traced())
		if err != nil {
			t.Fatal(err)
		}
		events, complete, err := c.Trace(ctx, r, 5*time.Second)
		if err != nil || !complete {
			t.Fatalf("complete %v, %v", complete, err)
		}
		kinds := map[string]int{}
		for _, e := range events {
			kinds[e.Kind]++
		}
		if kinds["received"] != 1 || kinds["sent"] != 3 || kinds["acknowledged"]+kinds["late"] != 3 || kinds["quorum reached"] != 1 || kinds["answered"] != 1 {
			t.Errorf("events %v", kinds)
		}
		if _, _, err := c.Trace(ctx, client.Receipt{}, 0); err == nil {
			t.Error("the trace of an untraced call")
		}
	})
}

// A get whose node hangs is answered by another one soon.
func TestGetsAreHedged(t *testing.T) {
	world(t, sim.Config{Seed: 7, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		c := w.Client()
		defer c.Close()
		ctx := context.Background()
		for i := range 30 {
			if _, err := c.Put(ctx, fmt.Append(nil, i), []byte("v"), client.W("all")); err != nil {
				t.Fatal(err)
			}
		}
		w.Net.Cut(w.Host("node1"), "10.0.2.1") // node1's replies to this client hang
		for i := range 30 {
			start := time.Now()
			if _, err := c.Get(ctx, fmt.Append(nil, i)); err != nil {
				t.Fatal(err)
			}
			if took := time.Since(start); took > 500*time.Millisecond {
				t.Errorf("get %d took %s", i, took)
			}
		}
	})
}

// Gets reuse what they wait with. Here they are cancelled before, with and after the replies.
func TestAGetNeverReceivesTheReplyToAnother(t *testing.T) {
	world(t, sim.Config{Seed: 7, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		c := w.Client()
		defer c.Close()
		keys := []string{"a", "b", "c"}
		for _, k := range keys {
			if _, err := c.Put(t.Context(), []byte(k), []byte(k), client.W("all")); err != nil {
				t.Fatal(err)
			}
		}
		w.Net.SetLatency(func(string, string) (base, jitter time.Duration) { return time.Millisecond, 0 })
		succeeded := map[bool]int{}
		for i := range 300 {
			k := keys[i%len(keys)]
			v, err := c.Get(within(t, time.Duration(1+i%7)*time.Millisecond), []byte(k))
			if succeeded[err == nil]++; err == nil && string(v.Value) != k {
				t.Fatalf("get %d of %q returns %q", i, k, v.Value)
			}
		}
		if len(succeeded) != 2 {
			t.Errorf("gets by success: %v, want some of each", succeeded)
		}
	})
}

// A client keeps to one coordinator, unless the CPU of that node is the limit.
func TestBusyCoordinatorsShareTheWork(t *testing.T) {
	for cpu, want := range map[float64]int{0.5: 1, 0.95: 3} {
		world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1, CPU: func() float64 { return cpu }}, func(t *testing.T, w *sim.World) {
			c := w.Client()
			defer c.Close()
			used := map[string]int{}
			for i := range 300 {
				if v, _ := c.Get(t.Context(), []byte("k")); i >= 100 { // by then all have been measured
					used[v.Receipt.Coordinator]++
				}
			}
			maps.DeleteFunc(used, func(_ string, n int) bool { return n < 20 })
			if len(used) != want {
				t.Errorf("with %.2f of their CPU, the coordinators are %v, want %d", cpu, used, want)
			}
		})
	}
}
