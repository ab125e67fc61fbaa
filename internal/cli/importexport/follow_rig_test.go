package importexport_test

import (
	"bytes"
	"context"
	"io"
	"net"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/tidwall/redcon"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
)

// startSource starts a Redis that sends its snapshots at once. With DEBUG REPLICATE, it sends the commands of later versions.
func startSource(t *testing.T, flags ...string) realRedis {
	return startRedis(t, append([]string{"--repl-diskless-sync-delay", "0", "--enable-debug-command", "yes"}, flags...)...)
}

// startShards starts a Redis Cluster. The key bar is in the first shard, and foo in the second.
func startShards(t *testing.T) (a, b realRedis) {
	var nodes []realRedis
	for _, address := range loopback.Addresses(t, 2) {
		_, bus, _ := net.SplitHostPort(address)
		r := startSource(t, "--cluster-enabled", "yes", "--cluster-port", bus)
		host, port, _ := net.SplitHostPort(r.address)
		r.do("config set cluster-announce-ip", host)
		for _, other := range nodes {
			other.do("cluster meet", host, port, bus)
		}
		nodes = append(nodes, r)
	}
	nodes[0].do("cluster addslotsrange 0 8191")
	nodes[1].do("cluster addslotsrange 8192 16383")
	for _, r := range nodes {
		r.await("cluster info", "cluster_state:ok")
	}
	return nodes[0], nodes[1]
}

func (r realRedis) url() string { return "redis://" + r.address }

// info returns a field of INFO.
func (r realRedis) info(name string) string {
	r.t.Helper()
	found := regexp.MustCompile(`(?m)^` + name + `:(.*)\r`).FindStringSubmatch(r.do("info"))
	if found == nil {
		r.t.Fatalf("INFO lacks %s", name)
	}
	return found[1]
}

// answerer returns the reply to a command. It can pass commands on to the server.
type answerer func(words []string, server func(...string) string) string

// disguise returns the URL of a proxy before a server.
func disguise(t *testing.T, r realRedis, answer answerer) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go redcon.Serve(l, func(c redcon.Conn, cmd redcon.Command) {
		var words []string
		for _, word := range cmd.Args {
			words = append(words, string(word))
		}
		if words[0] == "psubscribe" { // from now on, the server sends unasked
			go relay(c.Detach(), c.Context().(*resp.Conn), cmd.Raw)
			return
		}
		reply := answer(words, func(words ...string) string {
			reply, _ := c.Context().(*resp.Conn).Do(words...) // after a failure, kvctl times out
			return reply
		})
		c.WriteRaw([]byte(reply))
		if strings.HasPrefix(reply, "+FULLRESYNC") {
			c.Close()
		}
	}, func(c redcon.Conn) bool {
		conn, err := net.Dial("tcp", r.address)
		c.SetContext(resp.New(conn))
		return err == nil
	}, nil)
	return "redis://" + l.Addr().String()
}

// relay sends a command to a server, and all that follows from there to a client.
func relay(client redcon.DetachedConn, server net.Conn, command []byte) {
	defer client.Close()
	if server.SetDeadline(time.Time{}) == nil {
		_, _ = io.Copy(server, bytes.NewReader(command)) // after a failure, kvctl times out
		_, _ = io.Copy(client.NetConn(), server)
	}
}

// background is a kvctl that runs until it is stopped.
type background struct {
	t         *testing.T
	interrupt context.CancelFunc
	ended     chan struct{}
	ran       clitest.Ran
	mu        struct {
		sync.Mutex
		stderr strings.Builder
	}
}

// inBackground runs a command with --follow, for the namespace r.
func inBackground(t *testing.T, f *clitest.Cluster, args ...string) *background {
	ctx, interrupt := context.WithCancel(context.Background())
	b := &background{t: t, interrupt: interrupt, ended: make(chan struct{})}
	go func() {
		defer close(b.ended)
		b.ran = f.RunIn(ctx, func(a *cli.App) { a.Stderr = b }, append(args, "--follow", "-n", "r")...)
		b.ran.Stderr = b.said()
	}()
	t.Cleanup(func() { b.stop() })
	return b
}

// inStep is inBackground, and waits until the target has all keys.
func inStep(t *testing.T, f *clitest.Cluster, args ...string) *background {
	t.Helper()
	b := inBackground(t, f, args...)
	b.await("is in step")
	return b
}

func (b *background) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.stderr.Write(p)
}

func (b *background) said() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.stderr.String()
}

func (b *background) hasSaid(text string) bool { return strings.Contains(b.said(), text) }

func (b *background) hasEnded() bool {
	select {
	case <-b.ended:
		return true
	default:
		return false
	}
}

// until waits for a condition, and fails if the command ends before it holds.
func (b *background) until(what string, holds func() bool) {
	b.t.Helper()
	await.Until(b.t, what, func() bool { return b.hasEnded() || holds() })
	if !holds() {
		b.t.Fatalf("kvctl has ended before %s: %+v", what, b.ran)
	}
}

func (b *background) await(text string) {
	b.t.Helper()
	b.until("it says "+text, func() bool { return b.hasSaid(text) })
}

func (b *background) wait() clitest.Ran {
	<-b.ended
	return b.ran
}

// stop is Ctrl-C.
func (b *background) stop() clitest.Ran {
	b.interrupt()
	return b.wait()
}
