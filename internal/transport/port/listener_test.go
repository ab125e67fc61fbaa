package port_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/test/bufconn"

	"github.com/kvasirdb/kvasir/internal/transport/port"
)

// rig is a port in virtual time.
type rig struct {
	t        *testing.T
	set      *port.Set
	network  *bufconn.Listener
	listener *port.Listener
}

func withPort(t *testing.T, set *port.Set, kind port.Kind, test func(*testing.T, rig)) {
	synctest.Test(t, func(t *testing.T) {
		network := bufconn.Listen(1 << 16)
		r := rig{t, set, network, set.Listen(kind, network)}
		defer r.listener.Close()
		test(t, r)
	})
}

// connect returns both ends of a new connection.
func (r rig) connect() (client net.Conn, server *port.Conn) {
	dialled := make(chan net.Conn)
	go func() {
		conn, _ := r.network.Dial()
		dialled <- conn
	}()
	conn, err := r.listener.Accept()
	must(r.t, err)
	return <-dialled, port.Of(conn)
}

func (r rig) fill(n int) (conns []*port.Conn) {
	for range n {
		_, conn := r.connect()
		conns = append(conns, conn)
		time.Sleep(time.Millisecond)
	}
	return conns
}

// answer returns what a new client gets from Check, or "" if it is let in.
func (r rig) answer(pieces ...string) string {
	client, server := r.connect()
	go func() {
		for _, p := range pieces {
			io.WriteString(client, p)
			time.Sleep(time.Millisecond)
		}
	}()
	conn, err := server.Check(server)
	if sent := strings.Join(pieces, ""); err == nil {
		got := make([]byte, len(sent))
		if _, err := io.ReadFull(conn, got); string(got) != sent {
			r.t.Errorf("%q is read as %q, %v", sent, got, err)
		}
	}
	time.Sleep(time.Second)
	server.Close()
	all, _ := io.ReadAll(client)
	return string(all)
}

func TestLongestIdleConnectionMakesRoom(t *testing.T) {
	withPort(t, &port.Set{Files: 80}, port.Redis, func(t *testing.T, r rig) {
		conns := r.fill(20)
		conns[0].Begin()
		conns[1].Begin()
		conns[1].End()
		r.fill(1) // closes 2, and finds all candidates
		conns[3].Begin()
		conns[3].End()
		r.fill(1)
		for i, conn := range conns {
			if open := conn.Begin(); open == (i == 2 || i == 4) {
				t.Errorf("connection %d is open: %t", i, open)
			}
		}
		if c := r.set.Counts(port.Redis); c.Open.Load() != 20 || c.Evicted.Load() != 2 || c.Refused.Load() != 0 {
			t.Errorf("%d are open, %d evicted, %d refused", c.Open.Load(), c.Evicted.Load(), c.Refused.Load())
		}
	})
}

// Connections that are idle only between their requests stay, and those that are refused for their sake are refused promptly.
func TestConnectionsInUseStay(t *testing.T) {
	withPort(t, &port.Set{Files: 200}, port.HTTP, func(t *testing.T, r rig) {
		conns, done := r.fill(20), make(chan struct{})
		defer close(done)
		go func() {
			for {
				for _, conn := range conns {
					conn.Begin()
					conn.End()
				}
				select {
				case <-done:
					return
				case <-time.After(10 * time.Millisecond):
				}
			}
		}()
		began, refused := time.Now(), r.fill(100)
		if c := r.set.Counts(port.HTTP); c.Evicted.Load() != 0 || c.Refused.Load() != 100 || time.Since(began) > time.Second {
			t.Errorf("%d are evicted and %d refused, in %s of virtual time", c.Evicted.Load(), c.Refused.Load(), time.Since(began))
		}
		if _, err := refused[0].Read(make([]byte, 1)); err == nil || time.Since(began) > time.Second {
			t.Error("refused connections pile up")
		}
		reply, err := http.ReadResponse(bufio.NewReader(strings.NewReader(r.answer("GET /v1/ready HTTP/1.1\r\n\r\n"))), nil)
		must(t, err)
		if body, _ := io.ReadAll(reply.Body); reply.StatusCode != 503 || reply.Header.Get("Retry-After") == "" || !strings.HasPrefix(string(body), `{"reason":"OVERLOADED",`) {
			t.Errorf("%s %v %s", reply.Status, reply.Header, body)
		}
	})
}

func TestMemoryBoundsOnlyIdleConnections(t *testing.T) {
	withPort(t, &port.Set{Files: 1 << 20, MemoryBytes: 512 << 20}, port.GRPC, func(t *testing.T, r rig) {
		for range 1000 {
			r.fill(1)[0].Begin()
		}
		r.fill(1000)
		if c := r.set.Counts(port.GRPC); c.Open.Load() != 1000+655 || c.Refused.Load() != 0 {
			t.Errorf("%d are open, and %d refused", c.Open.Load(), c.Refused.Load())
		}
	})
}

// A request that has been read when its connection is closed must not be served: its client cannot learn the outcome.
func TestRequestOfAClosedConnectionIsDropped(t *testing.T) {
	withPort(t, &port.Set{}, port.HTTP, func(t *testing.T, r rig) {
		server := &http.Server{
			Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("the request is served") }),
			ConnState: func(conn net.Conn, state http.ConnState) {
				if state == http.StateActive {
					r.listener.Close() // closes idle connections
				}
				port.Of(conn).FollowHTTP(state)
			},
		}
		go server.Serve(r.listener)
		conn, err := r.network.Dial()
		must(t, err)
		fmt.Fprint(conn, "PUT / HTTP/1.1\r\nHost: localhost\r\n\r\n")
		if reply, err := io.ReadAll(conn); len(reply) > 0 || err != nil {
			t.Errorf("%q, %v", reply, err)
		}
		synctest.Wait()
	})
}

func TestFirstBytes(t *testing.T) {
	const redisOff, httpOff = "Redis is off at this node; turn it on with the setting redis_listen", "HTTP is off at this node; turn it on with the setting http_listen"
	for _, c := range []struct {
		at     port.Kind
		pieces []string
		want   string
	}{
		{port.Redis, []string{"G", "ET /", "a HTTP/1.", "0\r\n"}, httpOff},
		{port.Redis, []string{"GET /a\r\n"}, ""},
		{port.Redis, []string{"SET a HTTP/1.1\r\n"}, ""},
		{port.Redis, []string{"SET /a " + strings.Repeat("x", 20_000) + "\r\n"}, ""},
		{port.Redis, []string{"P", "ING\r\n"}, ""},
		{port.GRPC, []string{"PING\r\n"}, redisOff},
		{port.GRPC, []string{"PR", "I * HTTP/2.0\r\n\r\nSM\r\n\r\n"}, ""},
		{port.GRPC, []string{"kvasir frames "}, ""},
		{port.GRPC, []string{"OPTIONS * HTTP/1.1\r\n"}, httpOff},
		{port.HTTP, []string{"\x16\x03\x01"}, ""},
		{port.Admin, []string{"*1\r\n$4\r\nping\r\n"}, redisOff},
		{port.Admin, []string{"GET / HTTP/1.1\r\n"}, ""},
	} {
		withPort(t, &port.Set{}, c.at, func(t *testing.T, r rig) {
			if got := r.answer(c.pieces...); !strings.Contains(got, c.want) || c.want == "" && got != "" {
				t.Errorf("%.40q at the %s port is answered with %q, want %q", c.pieces, c.at, got, c.want)
			}
		})
	}
}
