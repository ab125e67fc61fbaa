package port_test

import (
	"bufio"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/transport/port"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

func TestFullPortsLeaveFilesToTheStore(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := withFewFiles(t)
	node := c.nodes[0]
	writer := inShop(t, node.RedisAddr)
	want(t, writer, "+OK", "set", "first", "1") // the gateway connects to the node
	want(t, writer, "+OK", "watch", "nothing")  // it is never idle

	// Each port gets connections in use until it refuses, and then many that wait for their refusal.
	for range files {
		if got, _ := dial(t, node.RedisAddr, "").Do("multi"); got != "+OK\r\n" {
			break
		}
	}
	for range files {
		watch := dial(t, node.HTTPAddr, "GET /v1/watch/shop?prefix=nothing HTTP/1.1\r\nHost: localhost\r\n\r\n")
		if status, _ := bufio.NewReader(watch).ReadString('\n'); !strings.Contains(status, " 200 ") {
			break
		}
	}
	for range files {
		if !watchesHealth(t, node.ClientAddr) {
			break
		}
	}
	crowd := func() {
		for _, address := range []string{node.RedisAddr, node.HTTPAddr, node.ClientAddr, node.AdminAddr} {
			for range files / 8 {
				dial(t, address, "")
			}
		}
	}

	// These writes need new logs and tables.
	value := make([]byte, 30_000)
	for i := range 3000 {
		if i%1000 == 0 {
			crowd()
		}
		rand.Read(value)
		if got, err := writer.Do("set", fmt.Sprint("key", i), string(value)); got != "+OK\r\n" {
			t.Fatalf("write %d is answered with %q, %v", i, got, err)
		}
	}
	eventually(t, "the node has written tables", func() bool {
		tables, err := filepath.Glob(filepath.Join(c.Dir(), node.Name, "*.sst"))
		return err == nil && len(tables) > 0
	})
	if n := c.logged(t, node, "too many open files", ""); n > 0 {
		t.Errorf("%d lines of the log are about open files", n)
	}
}

// watchesHealth reports whether a gRPC port takes one more connection with a stream.
func watchesHealth(t *testing.T, address string) bool {
	conn, err := rpc.Transport{Dial: rpc.NetDialer, HandshakeTimeout: patience}.NewConn(address)
	must(t, err)
	t.Cleanup(func() { conn.Close() })
	stream, err := healthv1.NewHealthClient(conn).Watch(t.Context(), &healthv1.HealthCheckRequest{})
	if err == nil {
		_, err = stream.Recv()
	}
	return err == nil
}

func TestNodeRefusesTooFewFiles(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := start(t, "--nodes=1")
	_, err := c.Stop(t.Context(), "node1")
	must(t, err)
	if out, err := c.run(fmt.Sprintf("ulimit -n %d && kvctl dev start --data %s node1", port.LeastOpenFiles-1, c.Dir())); err == nil {
		t.Fatalf("the node has started: %s", out)
	}
	log, err := os.ReadFile(c.LogPath("node1"))
	must(t, err)
	if !strings.Contains(string(log), "LimitNOFILE") {
		t.Errorf("the log does not say what to do:\n%s", log)
	}
}
