package port_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

// files is how many the processes may open in these tests. Each port gets more idle connections than that.
const files = 1024

const (
	http2Preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00"
	halfHead     = "GET /v1/ready HTTP/1.1\r\nHost: localhost\r\n"
)

func withFewFiles(t *testing.T) *cluster {
	c := start(t, "--nodes=1")
	c.restart(t, fmt.Sprint("ulimit -n ", files), "orch1", "node1")
	return c
}

func checkHealth(t *testing.T, address string) error {
	t.Helper()
	conn, err := rpc.Transport{Dial: rpc.NetDialer, HandshakeTimeout: patience}.NewConn(address)
	must(t, err)
	defer conn.Close()
	_, err = healthv1.NewHealthClient(conn).Check(t.Context(), &healthv1.HealthCheckRequest{})
	return err
}

func (c *cluster) logged(t *testing.T, p devcluster.Status, message, port string) (lines int) {
	t.Helper()
	log, err := os.ReadFile(c.LogPath(p.Name))
	must(t, err)
	for line := range strings.Lines(string(log)) {
		if strings.Contains(line, message) && strings.Contains(line, port) {
			lines++
		}
	}
	return lines
}

func TestIdleConnectionsLockNobodyOut(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := withFewFiles(t)
	node := c.nodes[0]

	// These are older than all that follow, and must stay.
	subscriber, inMulti, watching, waiting := inShop(t, node.RedisAddr), inShop(t, node.RedisAddr), inShop(t, node.RedisAddr), inShop(t, node.RedisAddr)
	want(t, subscriber, "*3", "subscribe", "news")
	want(t, inMulti, "+OK", "multi")
	want(t, watching, "+OK", "watch", "watched")
	must(t, waiting.Send(resp.Encode("wait", "5", "0")))
	events := dial(t, node.HTTPAddr, "GET /v1/watch/shop HTTP/1.1\r\nHost: localhost\r\n\r\n")
	readUntil(t, events, "watermark")
	db := connect(t, node.ClientAddr)
	changes := make(chan client.Change, 1000)
	go func() {
		for change := range db.Watch(t.Context(), client.Range{}, shop, client.Interrupted(func(err error) { changes <- client.Change{} })) {
			changes <- change
		}
	}()
	<-changes

	answers := func(url string) func() bool { return func() bool { return strings.HasPrefix(get(t, url), "200 ") } }
	for _, p := range []struct {
		process       devcluster.Status
		port, address string
		once, half    string
		serves        func() bool
	}{
		{node, "gRPC", node.ClientAddr, http2Preface, "PRI * HT", func() bool { return checkHealth(t, node.ClientAddr) == nil }},
		{node, "Redis", node.RedisAddr, "ping\r\n", "*2\r\n$3\r\nget\r\n", func() bool { got, _ := dial(t, node.RedisAddr, "").Do("ping"); return got == "+PONG\r\n" }},
		{node, "HTTP", node.HTTPAddr, halfHead + "\r\n", halfHead, answers("http://" + node.HTTPAddr + "/v1/ready")},
		{node, "admin", node.AdminAddr, halfHead + "\r\n", halfHead, answers("http://" + node.AdminAddr + "/readyz")},
		{c.orch, "gRPC", c.orch.ClientAddr, http2Preface, "PRI * HT", func() bool { return checkHealth(t, c.orch.ClientAddr) == nil }},
		{c.orch, "admin", c.orch.AdminAddr, halfHead + "\r\n", halfHead, answers("http://" + c.orch.AdminAddr + "/livez")},
	} {
		began := time.Now()
		for _, said := range []string{"", p.half, p.once} {
			for range files / 3 {
				dial(t, p.address, said)
			}
			// On a busy machine, the node may take so long for the requests of the others that it refuses at first.
			eventually(t, fmt.Sprintf("the %s port of %s serves beside connections that have sent %q", p.port, p.process.Name, said), p.serves)
		}
		if metric(t, p.process, fmt.Sprintf(`kvasir_port_evicted_connections_total{port="%s"}`, strings.ToLower(p.port))) == 0 {
			t.Errorf("the %s port of %s counts no connection", p.port, p.process.Name)
		}
		if n := c.logged(t, p.process, "closing idle connections", p.port); n < 1 || n > 1+int(time.Since(began).Minutes()) {
			t.Errorf("the log of %s has %d lines about the %s port, want one a minute", p.process.Name, n, p.port)
		}
	}

	want(t, inShop(t, node.RedisAddr), ":1", "publish", "news", "hello")
	if got, err := subscriber.Receive(); !strings.Contains(got, "hello") {
		t.Errorf("the subscriber gets %q, %v", got, err)
	}
	want(t, inMulti, "*0", "exec")
	want(t, watching, "+OK", "set", "watched", "1")
	readUntil(t, events, "watched")
	for change := <-changes; change.Kind != client.Stored; change = <-changes {
		if change.Kind == 0 {
			t.Fatal("the watch of the Go client was interrupted")
		}
	}
	// A connection that has never spoken does not hold up a stop, which ends the WAIT.
	dial(t, node.ClientAddr, "")
	must(t, checkHealth(t, node.ClientAddr))
	_, err := c.Stop(context.Background(), node.Name)
	must(t, err)
	if got, err := waiting.Receive(); got != ":0\r\n" {
		t.Errorf("WAIT is answered with %q, %v", got, err)
	}
	if c.logged(t, node, "stopped", "") != 2 {
		t.Error("the node had to be killed")
	}
}

func readUntil(t *testing.T, conn net.Conn, text string) {
	t.Helper()
	must(t, conn.SetReadDeadline(time.Now().Add(patience)))
	var got strings.Builder
	for !strings.Contains(got.String(), text) {
		if _, err := io.CopyN(&got, conn, 1); err != nil {
			t.Fatalf("after %q, and before %q: %v", &got, text, err)
		}
	}
}

func TestFullPortRefuses(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := withFewFiles(t)
	node := c.nodes[0]
	inShop(t, node.RedisAddr).Close()
	var last *resp.Conn
	for range files / 4 {
		last = dial(t, node.RedisAddr, "")
		want(t, last, "+OK", "multi")
	}
	want(t, dial(t, node.RedisAddr, ""), "-ERR max number of clients reached\r\n", "ping")
	if n := metric(t, node, `kvasir_port_refused_connections_total{port="redis"}`); n != 1 || c.logged(t, node, "refusing new connections", "Redis") != 1 {
		t.Errorf("%d refusals are counted, or the log has none", n)
	}
	want(t, last, "+OK", "discard")
	eventually(t, "the connection makes room", func() bool { got, _ := dial(t, node.RedisAddr, "").Do("ping"); return got == "+PONG\r\n" })

	// Streams keep connections to the gRPC port in use.
	var refusal error
	for range files {
		conn, err := rpc.Transport{Dial: rpc.NetDialer, HandshakeTimeout: patience}.NewConn(c.orch.ClientAddr)
		must(t, err)
		defer conn.Close()
		stream, err := healthv1.NewHealthClient(conn).Watch(t.Context(), &healthv1.HealthCheckRequest{})
		if refusal = err; err != nil {
			break
		}
		_, err = stream.Recv()
		must(t, err)
	}
	if refusal == nil || !strings.Contains(refusal.Error(), c.orch.ClientAddr+" has too many connections: all 204") {
		t.Errorf("a client of gRPC gets %v", refusal)
	}
}
