package regions

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// kind is that of a namespace.
type kind struct {
	conditional bool
	rule        string
}

func allKinds() (kinds []kind) {
	for _, conditional := range []bool{false, true} {
		for _, rule := range []string{"key", "tag", "prefix:/:1", "none"} {
			kinds = append(kinds, kind{conditional, rule})
		}
	}
	return kinds
}

func (k kind) flags() string {
	if k.conditional {
		return "--conditional --partition " + k.rule
	}
	return "--partition " + k.rule
}

func (k kind) String() string {
	return strings.NewReplacer("--", "", "partition ", "", "/", "").Replace(k.flags())
}

func (k kind) hasCollections() bool { return k.conditional && k.rule != "key" }

// Each kind becomes each other one that is allowed, while clients of all protocols write before, during and after the switch.
func TestEveryKindBecomesEveryOther(t *testing.T) {
	slowScan := func(cfg *node.Config) { cfg.MoveBytesPerSecond = 64 << 10 } // it has to last longer than the feed is behind
	for _, from := range allKinds() {
		for _, to := range allKinds() {
			if from == to || (from.conditional && !to.conditional) {
				continue
			}
			t.Run(fmt.Sprintf("%s to %s", from, to), func(t *testing.T) {
				single(t, sim.Config{Vnodes: 32, Node: slowScan}, func(t *testing.T, c *cluster) {
					c.do("namespace create n " + from.flags())
					w := startWriters(c, "n", from.conditional, from.hasCollections() && to.hasCollections())
					defer w.stop()
					c.Net.SetLatency(func(string, string) (base, jitter time.Duration) { return 5 * time.Millisecond, 10 * time.Millisecond })
					c.do("namespace set n --observe 1s "+to.flags(), "n-before")
					time.Sleep(time.Second)
					w.stop()
					w.check()
				})
			})
		}
	}
}

// writers use each key once, so that no later write hides a loss. Each has to succeed.
type writers struct {
	c         *cluster
	namespace string
	in        client.CallOption
	stopped   atomic.Bool
	running   sync.WaitGroup
	checks    []func()
	mu        struct {
		sync.Mutex
		// acknowledged has the value of each key, which is empty for one that was deleted.
		acknowledged map[string]string
	}
}

// protocol stores a value, or deletes the key if the value is empty.
type protocol func(key, value string) error

// oldKeys is how many keys each protocol has before the conversion, and oldBytes the size of their values.
const oldKeys, oldBytes = 40, 8000

func startWriters(c *cluster, namespace string, conditional, collections bool) *writers {
	w := &writers{c: c, namespace: namespace, in: client.Namespace(namespace)}
	w.mu.acknowledged = map[string]string{}
	for name, write := range map[string]protocol{"grpc": w.byGRPC, "http": w.byHTTP, "redis": w.byRedis()} {
		keyOf := func(i int) string { return fmt.Sprintf("%d/{%d}%s%d", i%5, i%7, name, i) }
		for i := range oldKeys {
			w.write(write, keyOf(i), strings.Repeat("o", oldBytes))
		}
		w.every(300*time.Millisecond, func(i int) {
			w.write(write, keyOf(oldKeys+i), fmt.Sprint("new", i))
			if i < oldKeys {
				w.write(write, keyOf(i), []string{"changed", "changed", ""}[i%3])
			}
		})
	}
	if conditional {
		w.transfer()
	}
	if collections {
		w.moveJobs()
		w.rename()
	}
	return w
}

func (w *writers) every(pause time.Duration, do func(i int)) {
	w.running.Go(func() {
		for i := 0; !w.stopped.Load(); i++ {
			do(i)
			time.Sleep(pause)
		}
	})
}

func (w *writers) stop() {
	w.stopped.Store(true)
	w.running.Wait()
}

func (w *writers) write(by protocol, key, value string) {
	if err := by(key, value); err != nil {
		w.c.t.Errorf("a write of %s: %v", key, err)
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.acknowledged[key] = value
}

func (w *writers) byGRPC(key, value string) (err error) {
	if value == "" {
		_, err = w.c.client.Delete(context.Background(), []byte(key), w.in)
	} else {
		_, err = w.c.client.Put(context.Background(), []byte(key), []byte(value), w.in)
	}
	return err
}

// byHTTP repeats a write as the manual says: with Kvasir-Start-By, after it was refused as too late.
func (w *writers) byHTTP(key, value string) error {
	method := http.MethodPut
	if value == "" {
		method = http.MethodDelete
	}
	for {
		status, body, err := w.c.writeBy(time.Now().Add(600*time.Millisecond), "node2", method, "/v1/kv/"+w.namespace+"/"+key, value)
		switch {
		case err != nil || status < 300:
			return err
		case !strings.Contains(body, "TOO_LATE"):
			return errors.New(body)
		}
	}
}

// writeBy sends a write to the HTTP port of a node, with a time to start by.
func (c *cluster) writeBy(by time.Time, node, method, path, value string) (status int, body string, _ error) {
	request, err := http.NewRequest(method, "http://"+c.Host(node)+":7405"+path, strings.NewReader(value))
	if err != nil {
		return 0, "", err
	}
	request.Header.Set("Kvasir-Start-By", strconv.FormatInt(by.UnixMilli(), 10))
	response, err := c.web().Do(request)
	if err != nil {
		return 0, "", err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	return response.StatusCode, string(text), err
}

// redis returns a function that runs a command on a connection of its own, which check closes.
func (w *writers) redis(node string) func(args ...string) (string, error) {
	conn := w.c.Redis(node)
	w.checks = append(w.checks, func() { conn.Close() })
	do := func(args ...string) (string, error) {
		reply, err := conn.Do(args...)
		if err == nil && reply[0] == '-' {
			err = fmt.Errorf("%s: %s", args[0], reply)
		}
		return reply, err
	}
	w.must(do("SELECT", w.namespace))
	return do
}

func (w *writers) must(reply string, err error) string {
	if err != nil {
		w.c.t.Error(err)
	}
	return reply
}

func (w *writers) byRedis() protocol {
	do := w.redis("node3")
	return func(key, value string) (err error) {
		if value == "" {
			_, err = do("DEL", key)
		} else {
			_, err = do("SET", key, value)
		}
		return err
	}
}

// transfer counts in transactions over two partitions, so each has to take effect once.
func (w *writers) transfer() {
	w.every(100*time.Millisecond, func(i int) {
		w.write(func(key, _ string) error {
			_, err := w.c.client.Commit(context.Background(), []client.Operation{{Key: []byte(key), Increment: true, By: 1}, {Key: []byte("b/{b}out"), Increment: true, By: -1}}, w.in)
			return err
		}, "a/{a}in", strconv.Itoa(i+1))
		w.mu.Lock()
		defer w.mu.Unlock()
		w.mu.acknowledged["b/{b}out"] = strconv.Itoa(-i - 1)
	})
}

// moveJobs moves jobs between lists with pages. Their partitions differ under each rule but none.
func (w *writers) moveJobs() {
	const movers, jobs = 3, 120
	for m := range movers {
		do := w.redis(w.c.nodes()[m])
		names := []string{fmt.Sprintf("todo%d/{x%[1]d}", m), fmt.Sprintf("doing%d/{y%[1]d}", m)}
		lists := make([][]string, 2)
		for j := range jobs {
			lists[j%2] = append(lists[j%2], fmt.Sprintf("job%0200d", j))
		}
		for i, name := range names {
			w.must(do(slices.Concat([]string{"RPUSH", name}, lists[i])...))
		}
		w.every(time.Millisecond, func(i int) {
			from, to := i%2, 1-i%2
			w.must(do("LMOVE", names[from], names[to], "LEFT", "RIGHT"))
			lists[to] = append(lists[to], lists[from][0])
			lists[from] = lists[from][1:]
			if w.c.topology().Namespace(w.namespace).Cutover < topology.Closing { // only the switch needs commands in flight
				time.Sleep(500 * time.Millisecond)
			}
		})
		w.checks = append(w.checks, func() {
			for i, name := range names {
				if got := w.must(do("LRANGE", name, "0", "-1")); got != string(resp.Encode(lists[i]...)) {
					w.c.t.Errorf("list %s is not as its moves have left it: %.100q", name, got)
				}
			}
		})
	}
}

// rename keeps renaming a hash with pages, and adds a field each time.
func (w *writers) rename() {
	do, fields, name := w.redis("node1"), []string(nil), "h/{h}0"
	for i := range 60 {
		fields = append(fields, fmt.Sprint("f", i), strings.Repeat("v", 200))
	}
	w.must(do(slices.Concat([]string{"HSET", name}, fields)...))
	w.every(200*time.Millisecond, func(i int) {
		next := fmt.Sprintf([]string{"h/{h}%d", "h/{g}%d", "g/{g}%d"}[i%3], i+1)
		w.must(do("RENAME", name, next))
		w.must(do("HSET", next, fmt.Sprint("added", i), "1"))
		name, fields = next, append(fields, fmt.Sprint("added", i), "1")
	})
	w.checks = append(w.checks, func() {
		got := w.must(do("HGETALL", name))
		for pair := range slices.Chunk(fields, 2) {
			if _, want, _ := strings.Cut(string(resp.Encode(pair...)), "\r\n"); !strings.Contains(got, want) {
				w.c.t.Errorf("hash %s lacks the field %s: %.100q", name, pair[0], got)
				return
			}
		}
	})
}

// check compares the namespace with what was acknowledged.
func (w *writers) check() {
	stored := w.c.records(w.in)
	for key, want := range w.mu.acknowledged {
		if got := string(stored[key].Value); got != want {
			w.c.t.Errorf("%s has %.20q, and %.20q was acknowledged", key, got, cmp.Or(want, "its deletion"))
		}
	}
	for _, check := range slices.Backward(w.checks) { // connections are closed after the checks that use them
		check()
	}
}
