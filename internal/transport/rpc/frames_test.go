package rpc_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/test/harness/pki"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// dialled notes the connections of a transport. refuse, if set, decides about the n-th one, from 0.
type dialled struct {
	refuse func(n int) bool
	mu     sync.Mutex
	conns  []*countedConn
}

type countedConn struct {
	net.Conn
	read, written atomic.Int64
}

func (c *countedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.read.Add(int64(n))
	return n, err
}

func (c *countedConn) Write(b []byte) (int, error) {
	c.written.Add(int64(len(b)))
	return c.Conn.Write(b)
}

func (d *dialled) through(dial rpc.Dialer) rpc.Dialer {
	return func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := dial(ctx, address)
		if err != nil {
			return nil, err
		}
		c := &countedConn{Conn: conn}
		d.mu.Lock()
		d.conns = append(d.conns, c)
		n := len(d.conns) - 1
		d.mu.Unlock()
		if d.refuse != nil && d.refuse(n) {
			conn.Close()
			return nil, errors.New("filtered")
		}
		return c, nil
	}
}

// conn returns the n-th connection, or nil.
func (d *dialled) conn(n int) *countedConn {
	d.mu.Lock()
	defer d.mu.Unlock()
	if n >= len(d.conns) {
		return nil
	}
	return d.conns[n]
}

func TestFramesHaveAConnectionOfTheirOwn(t *testing.T) {
	slow.Test(t)
	authority := pki.NewAuthority(t, "authority")
	for name, security := range map[string]*secure.TLS{
		"plain": nil,
		"TLS":   pki.Open(t, pki.Write(t, authority.Issue(t), authority), io.Discard),
	} {
		t.Run(name, func(t *testing.T) {
			lis, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			srv := rpc.Transport{Security: security}.NewServer()
			kvv1.RegisterKVServiceServer(srv, &echo{})
			go srv.Serve(lis)
			defer srv.Stop()
			var d dialled
			l := rpc.NewLink(rpc.LinkConfig{
				Transport: rpc.Transport{Dial: d.through(rpc.NetDialer), Security: security}, Address: lis.Addr().String(), Peer: "echo",
				WallClock: func() int64 { return time.Now().UnixMilli() },
			}, rpc.KV)
			defer l.Close()
			for end, before := time.Now().Add(20*time.Second), int64(0); ; time.Sleep(20 * time.Millisecond) {
				if c := d.conn(1); c != nil {
					seen := c.read.Load()
					if before > 0 && seen > before {
						break
					}
					before = seen
				}
				if time.Now().After(end) {
					t.Fatal("in 20 s, no ping used the second connection")
				}
			}
			stream, frames := d.conn(0).written.Load(), d.conn(1).written.Load()
			sizes := []int{0, 10, 5000, 100_000}
			for range 10 {
				for _, size := range sizes {
					key := strings.Repeat("k", size)
					if r, err := l.Do(t.Context(), get(key)); err != nil || string(r.GetGet().GetValue()) != key {
						t.Fatalf("get of %d bytes: %v", size, err)
					}
				}
			}
			if n := d.conn(0).written.Load() - stream; n > 1000 {
				t.Errorf("%d bytes went over the connection of the stream", n)
			}
			if n := d.conn(1).written.Load() - frames; n < 1_000_000 {
				t.Errorf("%d bytes went over the connection for frames, want more than a million", n)
			}
		})
	}
}

// Without frames on either side, or without a second connection, a link works as ever.
func TestLinkWithoutAConnectionForFrames(t *testing.T) {
	for name, c := range map[string]struct {
		refuse func(n int) bool
		server func() *grpc.Server
		dials  int
	}{
		"refused":      {func(n int) bool { return n > 0 }, func() *grpc.Server { return rpc.Transport{}.NewServer() }, 2},
		"older server": {nil, func() *grpc.Server { return grpc.NewServer() }, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t)
				defer w.end()
				lis, err := w.net.Listen("server:1")
				if err != nil {
					t.Fatal(err)
				}
				w.srv = c.server()
				kvv1.RegisterKVServiceServer(w.srv, &echo{})
				go w.srv.Serve(lis)
				d := dialled{refuse: c.refuse}
				l := w.link(func(cfg *rpc.LinkConfig) { cfg.Transport.Dial = d.through(cfg.Transport.Dial) })
				defer l.Close()
				for range 10 {
					if _, err := l.Do(t.Context(), get("a")); err != nil {
						t.Fatal(err)
					}
					time.Sleep(time.Second)
				}
				if d.conn(c.dials-1) == nil || d.conn(c.dials) != nil {
					t.Errorf("want %d connections", c.dials)
				}
			})
		})
	}
}

// offered opens a stream as a link does, and returns the token that the server offers.
func (w *world) offered(ctx context.Context) (grpc.BidiStreamingClient[kvv1.SessionRequest, kvv1.SessionResponse], string) {
	w.t.Helper()
	cc, err := rpc.Transport{Dial: w.net.Dialer("client")}.NewConn("server:1")
	if err != nil {
		w.t.Fatal(err)
	}
	context.AfterFunc(w.t.Context(), func() { cc.Close() })
	s, err := kvv1.NewKVServiceClient(cc).Session(metadata.AppendToOutgoingContext(ctx, rpc.MDFrames, "yes"))
	if err != nil {
		w.t.Fatal(err)
	}
	md, err := s.Header()
	if err != nil || len(md[rpc.MDFrames]) != 1 {
		w.t.Fatalf("the greeting has no token: %v, %v", md, err)
	}
	return s, md[rpc.MDFrames][0]
}

// hello connects with a token, and returns an error unless the server accepts it.
func (w *world) hello(token string) (net.Conn, error) {
	w.t.Helper()
	conn, err := w.net.Dial(w.t.Context(), "client", "server:1")
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { conn.Close() })
	for _, b := range []byte("kvasir frames " + token) {
		if _, err := conn.Write([]byte{b}); err != nil {
			w.t.Fatal(err)
		}
	}
	first := make([]byte, 4)
	_, err = io.ReadFull(conn, first)
	if err == nil && binary.BigEndian.Uint32(first) != 0 {
		w.t.Errorf("the first frame is not empty: %v", first)
	}
	return conn, err
}

// frameOf returns a message as it travels.
func frameOf(t *testing.T, m proto.Message) []byte {
	t.Helper()
	b, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return append(binary.BigEndian.AppendUint32(nil, uint32(len(b))), b...)
}

func TestTokensOfFrames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.serve(&echo{})
		defer w.end()
		if _, err := w.hello(strings.Repeat("A", 26)); err != io.EOF {
			t.Errorf("a wrong token: %v", err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		_, token := w.offered(ctx)
		conn, err := w.hello(token)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := w.hello(token); err != io.EOF {
			t.Errorf("a used token: %v", err)
		}
		if _, err := conn.Write(frameOf(t, &kvv1.SessionRequest{Calls: []call{get("a")}})); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(conn, make([]byte, 4)); err != nil {
			t.Errorf("the first connection with the token: %v", err)
		}
		cancel()
		if _, err := io.Copy(io.Discard, conn); err != nil {
			t.Errorf("the connection did not end with its stream: %v", err)
		}

		ctx, cancel = context.WithCancel(t.Context())
		_, token = w.offered(ctx)
		cancel()
		time.Sleep(time.Second)
		if _, err := w.hello(token); err != io.EOF {
			t.Errorf("a token of a stream that has ended: %v", err)
		}
	})
}

// Bad frames end the stream, whose status says why.
func TestBadFrames(t *testing.T) {
	for name, c := range map[string]struct {
		bytes []byte
		want  codes.Code
	}{
		"too long":       {[]byte{0xff, 0xff, 0xff, 0xff}, codes.ResourceExhausted},
		"undecodable":    {[]byte{0, 0, 0, 3, 0xff, 0xff, 0xff}, codes.InvalidArgument},
		"too many calls": {frameOf(t, &kvv1.SessionRequest{Calls: make([]call, 5000)}), codes.InvalidArgument},
		"half a frame":   {[]byte{2, 0, 0, 0, 1, 2, 3}, codes.Unavailable},
		"half a length":  {[]byte{0, 0}, codes.Unavailable},
		"nothing":        {nil, codes.Unavailable},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t)
				w.serve(&echo{})
				defer w.end()
				s, token := w.offered(t.Context())
				conn, err := w.hello(token)
				if err != nil {
					t.Fatal(err)
				}
				if _, err := conn.Write(c.bytes); err != nil {
					t.Fatal(err)
				}
				if c.want == codes.Unavailable {
					time.Sleep(time.Second)
					conn.Close()
				}
				if _, err := s.Recv(); kverror.AsError(err).Code != c.want {
					t.Errorf("the stream ended with %v, want %s", err, c.want)
				}
			})
		})
	}
}

// A client that reads no frames is told so on its stream, and costs no more memory than others.
func TestSilentReadersOfFramesAreEnded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		e := &echo{}
		w.serve(e)
		defer w.end()
		s, token := w.offered(t.Context())
		conn, err := w.hello(token)
		if err != nil {
			t.Fatal(err)
		}
		frame := frameOf(t, &kvv1.SessionRequest{Calls: []call{get(large)}})
		go func() {
			for range 200 {
				if _, err := conn.Write(frame); err != nil {
					return
				}
			}
		}()
		begun := time.Now()
		if _, err := s.Recv(); kverror.AsError(err).Reason != kverror.ReasonRepliesNotRead {
			t.Errorf("the stream ended with %v", err)
		}
		if took := time.Since(begun); took < 9*time.Second || took > 20*time.Second {
			t.Errorf("the stream ended after %s", took)
		}
		if n := e.calls.Load(); n == 0 || n > 20 {
			t.Errorf("%d values of 1 MiB were read for a client that takes none, want 1 to 20", n)
		}
	})
}

// Calls fail when the connection for frames breaks, and the link opens again.
func TestLinkWhoseFramesAreCut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.serve(&echo{handle: func(ctx context.Context, c call) *kverror.Error {
			if string(c.GetGet().GetKey()) == "hang" {
				<-ctx.Done()
			}
			return nil
		}})
		defer w.end()
		var d dialled
		l := w.link(func(cfg *rpc.LinkConfig) { cfg.Transport.Dial = d.through(cfg.Transport.Dial) })
		defer l.Close()
		time.Sleep(time.Second)
		done := make(chan error, 1)
		if err := l.Go(get("hang"), time.Now().Add(time.Hour), func(_ reply, err error) { done <- err }); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		cut := time.Now()
		d.conn(1).Close()
		wantReason(t, <-done, kverror.ReasonLinkBroken)
		if took := time.Since(cut); took > 300*time.Millisecond {
			t.Errorf("the call failed after %s", took)
		}
		time.Sleep(time.Second)
		if _, err := l.Do(t.Context(), get("a")); err != nil {
			t.Errorf("after the cut: %v", err)
		}
	})
}

// sent is a connection whose other side has sent some bytes and left.
type sent struct {
	net.Conn
	*bytes.Reader
}

func (s sent) Read(p []byte) (int, error) { return s.Reader.Read(p) }

// FuzzFrames: whatever comes on a connection for frames is a message, or ends the connection with an error.
func FuzzFrames(f *testing.F) {
	call := &kvv1.SessionRequest{Calls: []*kvv1.SessionCall{{Id: 1, Request: &kvv1.SessionCall_Put{Put: &kvv1.PutRequest{Key: []byte("k"), Value: []byte("v"), Token: 7}}}}}
	b, err := proto.Marshal(call)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(append([]byte{0, 0, 0, byte(len(b))}, b...))
	f.Add([]byte{0xff, 0xff, 0xff, 0xff, 0})
	f.Add([]byte("kvasir frames ABCDEFGHIJKLMNOPQRSTUVWXYZ"))
	f.Fuzz(func(t *testing.T, in []byte) {
		request := &kvv1.SessionRequest{}
		if err := rpc.Receive(sent{Reader: bytes.NewReader(in)}, request); err == nil {
			if _, err := request.MarshalVT(); err != nil { // which does not mind texts that are not UTF-8, either
				t.Errorf("%x: %v", in, err)
			}
		}
		if token, conn, err := rpc.Hello(sent{Reader: bytes.NewReader(in)}); err == nil && token == "" {
			if all, err := io.ReadAll(conn); err != nil || !bytes.Equal(all, in) {
				t.Errorf("%x is passed on as %x, %v", in, all, err)
			}
		}
	})
}
