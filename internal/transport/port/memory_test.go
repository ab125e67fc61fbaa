package port_test

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// memoryGroup makes a control group with a limit on memory, and returns the file that takes its processes.
func memoryGroup(t *testing.T, limit string) string {
	t.Helper()
	parent, file := "/sys/fs/cgroup/memory", "memory.limit_in_bytes"
	if _, err := os.Stat("/sys/fs/cgroup/cgroup.controllers"); err == nil {
		parent, file = "/sys/fs/cgroup", "memory.max"
	}
	group := filepath.Join(parent, fmt.Sprint("kvasir-test-", os.Getpid()))
	if err := os.Mkdir(group, 0o755); err != nil {
		t.Skipf("it takes a control group, and so root: %v", err)
	}
	t.Cleanup(func() { eventually(t, "the control group is empty", func() bool { return os.Remove(group) == nil }) })
	if err := os.WriteFile(filepath.Join(group, file), []byte(limit), 0o644); err != nil {
		t.Skipf("it takes a control group that limits memory: %v", err)
	}
	return filepath.Join(group, "cgroup.procs")
}

// The kernel kills the node if it takes more than the 512 MiB that the manual names.
func TestClientsThatDoNotRead(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	group := memoryGroup(t, "512M")
	c := start(t, "--nodes=1")
	c.restart(t, "echo $$ > "+group, "node1")
	node := c.nodes[0]
	if limit := metric(t, node, "kvasir_node_memory_limit_bytes"); limit != 512<<20 {
		t.Fatalf("the node may use %d bytes", limit)
	}
	db, publisher := connect(t, node.ClientAddr), inShop(t, node.RedisAddr)
	value := make([]byte, 1<<20)
	rand.Read(value)
	// write stores records until there are so many, and publishes as much.
	written := 0
	write := func(t *testing.T, records int) {
		t.Helper()
		for ; written < records; written++ {
			_, err := db.Put(t.Context(), fmt.Append(nil, "k", written), value, shop)
			must(t, err)
			want(t, publisher, ":", "publish", "news", string(value))
		}
		if got, err := db.Get(t.Context(), []byte("k0"), shop); err != nil || !bytes.Equal(got.Value, value) {
			t.Fatalf("k0 has %d bytes: %v", len(got.Value), err)
		}
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", node.PID))
		must(t, err)
		t.Logf("%s", regexp.MustCompile(`VmHWM.*`).Find(status))
	}
	// deaf reads one byte, which shows that the node has begun to answer.
	deaf := func(t *testing.T, address, request string) {
		t.Helper()
		conn := dial(t, address, request)
		must(t, conn.SetReadDeadline(time.Now().Add(patience)))
		_, err := conn.Conn.Read(make([]byte, 1))
		must(t, err)
	}
	request := func(path string) string { return "GET " + path + " HTTP/1.1\r\nHost: localhost\r\n\r\n" }
	write(t, 200) // so that most vnodes have a large value

	t.Run("pipelines, a subscriber and a watch", func(t *testing.T) {
		for range 3 { // after small replies, the node expects small ones
			deaf(t, node.RedisAddr, "select shop\r\n"+strings.Repeat("get none\r\n", 3000)+strings.Repeat("get k1\r\n", 3000))
		}
		deaf(t, node.RedisAddr, "select shop\r\nsubscribe news\r\n")
		deaf(t, node.HTTPAddr, strings.Repeat(request("/v1/kv/shop/k1"), 100))
		deaf(t, node.HTTPAddr, request("/v1/watch/shop"))
		write(t, 250)
	})
	t.Run("scans and lists", func(t *testing.T) {
		deaf(t, node.HTTPAddr, request("/v1/scan/shop"))
		deaf(t, node.HTTPAddr, request("/v1/watch/shop?from_start=true"))
		conn, err := rpc.Transport{Dial: rpc.NetDialer, HandshakeTimeout: patience}.NewConn(node.ClientAddr)
		must(t, err)
		defer conn.Close()
		_, err = kvv1.NewFeedServiceClient(conn).Watch(t.Context(), &kvv1.WatchRequest{Namespace: "shop", FromStart: true})
		must(t, err)
		session, err := kvv1.NewKVServiceClient(conn).Session(t.Context())
		must(t, err)
		for id := range uint64(100) {
			must(t, session.Send(&kvv1.SessionRequest{Calls: []*kvv1.SessionCall{{Id: id, Request: &kvv1.SessionCall_Scan{Scan: &kvv1.ScanRequest{Namespace: "shop"}}}}}))
		}
		write(t, 300)
	})
}
