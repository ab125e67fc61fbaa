package sim_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func withHTTP(cfg *node.Config) { cfg.HTTPListen = strings.Replace(cfg.Listen, ":7400", ":7405", 1) }

// httpGet makes a request over a connection of its own, which ends with the body. at is a port and a path.
func httpGet(w *sim.World, name, at string) (*http.Response, error) {
	c := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
		return w.Net.Dialer("10.0.2.99")(ctx, address)
	}}}
	return c.Get("http://" + w.Host(name) + at)
}

// Somebody reads a list in a pager. A reader that has left does not keep its page in memory for ever.
func TestSlowReadersOfAnHTTPList(t *testing.T) {
	world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1, Node: withHTTP}, func(t *testing.T, w *sim.World) {
		const records = 16
		c := w.Client()
		defer c.Close()
		for i := range records {
			put(t, c, fmt.Sprint("k", i), strings.Repeat("x", 400_000))
		}
		for pause, whole := range map[time.Duration]bool{time.Minute: true, 6 * time.Minute: false} {
			resp, err := httpGet(w, "node1", ":7405/v1/scan/default")
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(pause)
			body, err := io.ReadAll(resp.Body)
			resp.Body.Close()
			if lines := bytes.Count(body, []byte("\n")); (err == nil) != whole || (lines == records) != whole {
				t.Errorf("after a pause of %s: %d of %d lines, %v", pause, lines, records, err)
			}
		}
	})
}

// Watches never end by themselves, so they may have only a part of the connections. One that ends makes room.
func TestHTTPWatchesLeaveRoom(t *testing.T) {
	const files, watches = 1024, 64
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	defer syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit)
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: files, Max: limit.Max}); err != nil {
		t.Fatal(err)
	}
	world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1, Node: withHTTP}, func(t *testing.T, w *sim.World) {
		if _, err := create(w.Control("node1"), "shop", &adminv1.NamespaceSettings{FeedMs: proto.Uint64(3_600_000)}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		c := w.Client()
		defer c.Close()
		put(t, c, "k", "v", client.Namespace("shop"))
		get := func(path string, status int) io.Closer {
			t.Helper()
			resp, err := httpGet(w, "node1", ":7405/v1/"+path)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { resp.Body.Close() })
			if resp.StatusCode != status {
				t.Fatalf("%s: %s, want %d", path, resp.Status, status)
			}
			return resp.Body
		}
		var last io.Closer
		for range watches {
			last = get("watch/shop", http.StatusOK)
		}
		get("watch/shop", http.StatusTooManyRequests)
		get("kv/shop/k", http.StatusOK)
		last.Close()
		time.Sleep(time.Second)
		get("watch/shop", http.StatusOK)
	})
}
