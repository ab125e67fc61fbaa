package rpc_test

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// session opens a stream as a client in another language would.
func (w *world) session() grpc.BidiStreamingClient[kvv1.SessionRequest, kvv1.SessionResponse] {
	w.t.Helper()
	cc, err := rpc.Transport{Dial: w.net.Dialer("client")}.NewConn("server:1")
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { cc.Close() })
	s, err := kvv1.NewKVServiceClient(cc).Session(w.t.Context())
	if err != nil {
		w.t.Fatal(err)
	}
	return s
}

func TestServeOddFrames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.serve(&echo{})
		defer w.end()
		s := w.session()
		for _, frame := range []*kvv1.SessionRequest{{}, {Calls: []call{get("a")}}} {
			if err := s.Send(frame); err != nil {
				t.Fatal(err)
			}
		}
		if f, err := s.Recv(); err != nil || len(f.GetReplies()) != 1 {
			t.Fatalf("after an empty frame: %v, %v", f, err)
		}
		if err := s.Send(&kvv1.SessionRequest{Calls: make([]call, 5000)}); err != nil {
			t.Fatal(err)
		}
		_, err := s.Recv()
		if e := kverror.AsError(err); e.Code != codes.InvalidArgument {
			t.Errorf("a frame of 5000 calls: %v", err)
		}
	})
}

// A caller that has said all it will say still gets its replies.
func TestServeHalfClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.serve(&echo{handle: func(ctx context.Context, _ call) *kverror.Error {
			select {
			case <-time.After(time.Second):
				return nil
			case <-ctx.Done():
				return kverror.AsError(ctx.Err())
			}
		}})
		defer w.end()
		s := w.session()
		if err := s.Send(&kvv1.SessionRequest{Calls: []call{get("a"), get("b")}}); err != nil {
			t.Fatal(err)
		}
		if err := s.CloseSend(); err != nil {
			t.Fatal(err)
		}
		replies := 0
		for {
			f, err := s.Recv()
			if err == io.EOF {
				break
			}
			if err != nil {
				t.Fatal(err)
			}
			for _, r := range f.GetReplies() {
				if r.GetError() != nil {
					t.Errorf("reply: %v", r.GetError())
				}
				replies++
			}
		}
		if replies != 2 {
			t.Errorf("%d replies, want 2", replies)
		}
	})
}

// large is a key, and so what echo answers with, of 1 MiB.
var large = string(bytes.Repeat([]byte("k"), 1<<20))

// ask sends so many gets of a large value, a frame each, until the stream breaks.
func ask(s grpc.BidiStreamingClient[kvv1.SessionRequest, kvv1.SessionResponse], calls int) {
	for id := range calls {
		c := get(large)
		c.Id = uint64(id)
		if s.Send(&kvv1.SessionRequest{Calls: []call{c}}) != nil {
			return
		}
	}
}

// What a caller asks for is read as it takes what was read before, and no faster.
func TestServeReadsNoFasterThanItsCaller(t *testing.T) {
	slow.Test(t)
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		e := &echo{}
		w.serve(e)
		defer w.end()
		s := w.session()
		go ask(s, 200)
		time.Sleep(5 * time.Second)
		// 8 MiB wait to be sent, 4 MiB fill the caller's window, and a frame or two are in between.
		// It may be fewer: until the first reply is there, nobody knows how large they are.
		if n := e.calls.Load(); n == 0 || n > 20 {
			t.Errorf("%d values of 1 MiB were read for a caller that takes none, want 1 to 20", n)
		}
		for replies := 0; replies < 200; {
			f, err := s.Recv()
			if err != nil {
				t.Fatalf("after %d replies: %v", replies, err)
			}
			for _, r := range f.GetReplies() {
				if r.GetError() != nil {
					t.Fatalf("reply: %v", r.GetError())
				}
				replies++
			}
		}
	})
}

// busy refuses the first calls of a stream, and answers the others with 1 MiB each.
type busy struct {
	kvv1.UnimplementedKVServiceServer
	refused, read atomic.Int64
}

func (b *busy) Session(s grpc.BidiStreamingServer[kvv1.SessionRequest, kvv1.SessionResponse]) error {
	return rpc.Serve(rpc.KVServerStream(s), nil, rpc.KV, nil, func(_ context.Context, _ time.Time, calls []call, answer func(reply)) func() {
		for _, c := range calls {
			if b.refused.Add(1) <= 200 {
				answer(&kvv1.SessionReply{Id: c.GetId(), Error: kverror.Errorf(codes.ResourceExhausted, kverror.ReasonOverloaded, "as many as it takes").Proto()})
				continue
			}
			b.read.Add(1)
			time.AfterFunc(5*time.Millisecond, func() {
				answer(&kvv1.SessionReply{Id: c.GetId(), Response: &kvv1.SessionReply_Get{Get: &kvv1.GetResponse{Found: true, Value: []byte(large)}}})
			})
		}
		return nil
	})
}

// Refusals are small, and do not make a caller look as if it asked for little.
func TestRefusalsTellNothingOfSizes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		b := &busy{}
		w.serveLogged(b, &logged{})
		defer w.end()
		s := w.session()
		for range 10 {
			if err := s.Send(&kvv1.SessionRequest{Calls: slices.Repeat([]call{get("a")}, 100)}); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(5 * time.Second)
		if n := b.read.Load(); n < 8 || n > 30 {
			t.Errorf("%d values of 1 MiB were read for a caller that takes none, want about 15", n)
		}
	})
}

// Replies that come all at once, after their calls had to wait, are not all kept.
func TestServeBoundsReplies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		release := make(chan struct{})
		e := &echo{handle: func(context.Context, call) *kverror.Error { <-release; return nil }}
		w.serve(e)
		defer w.end()
		s := w.session()
		go ask(s, 200)
		time.Sleep(time.Minute)
		if n := e.calls.Load(); n != 200 {
			t.Fatalf("%d calls are being served, want 200", n)
		}
		close(release)
		time.Sleep(5 * time.Second)
		kept, refused := 0, 0
		for kept+refused < 200 {
			f, err := s.Recv()
			if err != nil {
				t.Fatal(err)
			}
			for _, r := range f.GetReplies() {
				if r.GetError() == nil {
					kept++
				} else if e := kverror.FromProto(r.GetError()); e.Reason == kverror.ReasonOverloaded && e.RetryAfter > 0 {
					refused++
				} else {
					t.Fatalf("reply: %v", e)
				}
			}
		}
		if kept < 12 || kept > 24 {
			t.Errorf("%d replies of 1 MiB kept, %d refused, want about 16 kept", kept, refused)
		}
	})
}

// logged is a log that can be read while it is written.
type logged struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *logged) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *logged) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// serveLogged is serve with a log.
func (w *world) serveLogged(s kvv1.KVServiceServer, log *logged) {
	w.t.Helper()
	l, err := w.net.Listen("server:1")
	if err != nil {
		w.t.Fatal(err)
	}
	w.srv = rpc.Transport{Logger: slog.New(slog.NewTextHandler(log, nil))}.NewServer()
	kvv1.RegisterKVServiceServer(w.srv, s)
	go w.srv.Serve(l)
}

// A caller that takes nothing is told why it is ended, should it read after all, and the log
// names it. Others are served all the while.
func TestSilentCallersAreEnded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		log, e := &logged{}, &echo{}
		w.serveLogged(e, log)
		defer w.end()
		silent := make([]grpc.BidiStreamingClient[kvv1.SessionRequest, kvv1.SessionResponse], 20)
		for i := range silent {
			silent[i] = w.session()
			go ask(silent[i], 1000)
		}
		time.Sleep(time.Second)
		l := w.link(nil)
		defer l.Close()
		for range 15 {
			begun := time.Now()
			for _, key := range []string{"small", large} {
				if _, err := l.Do(t.Context(), get(key)); err != nil {
					t.Fatalf("beside %d callers that do not read: %v", len(silent), err)
				}
			}
			if took := time.Since(begun); took > 500*time.Millisecond {
				t.Errorf("two gets took %s beside callers that do not read", took)
			}
			time.Sleep(time.Second)
		}
		if n := e.calls.Load(); n > 20*int64(len(silent)) {
			t.Errorf("%d values of 1 MiB were read for %d callers that take none", n, len(silent))
		}
		var err error
		for err == nil {
			_, err = silent[0].Recv()
		}
		if e := kverror.AsError(err); e.Reason != kverror.ReasonRepliesNotRead {
			t.Errorf("a caller that did not read was told: %v", err)
		}
		if n := strings.Count(log.String(), "does not read its replies"); n != len(silent) || !strings.Contains(log.String(), "address=client:") {
			t.Errorf("the log names %d callers, want %d:\n%s", n, len(silent), log)
		}
		time.Sleep(time.Minute)
		for err = nil; err == nil; {
			_, err = silent[1].Recv()
		}
		if e := kverror.AsError(err); e.Code != codes.Unavailable {
			t.Errorf("a minute later the connection is not closed: %v", err)
		}
	})
}

// A caller that reads slowly gets all that it asked for.
func TestSlowCallersGoOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.serve(&echo{})
		defer w.end()
		s := w.session()
		go ask(s, 60)
		for replies := 0; replies < 60; {
			time.Sleep(4 * time.Second)
			f, err := s.Recv()
			if err != nil {
				t.Fatalf("after %d replies: %v", replies, err)
			}
			replies += len(f.GetReplies())
		}
	})
}

// counting is an echo that counts unary gets.
type counting struct {
	echo
	gets atomic.Int64
}

func (c *counting) Get(ctx context.Context, r *kvv1.GetRequest) (*kvv1.GetResponse, error) {
	c.gets.Add(1)
	return &kvv1.GetResponse{Found: true, Value: r.GetKey()}, nil
}

// Unary calls are served as their caller takes the replies, too, and it is ended if it does not.
func TestUnaryCallersAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		log, c := &logged{}, &counting{}
		w.serveLogged(c, log)
		defer w.end()
		cc, err := rpc.Transport{Dial: w.net.Dialer("client")}.NewConn("server:1", grpc.WithInitialWindowSize(64<<10))
		if err != nil {
			t.Fatal(err)
		}
		defer cc.Close()
		for range 100 {
			go func() { // as a unary call does, but for taking the reply
				s, err := cc.NewStream(t.Context(), &grpc.StreamDesc{}, kvv1.KVService_Get_FullMethodName)
				if err == nil && s.SendMsg(&kvv1.GetRequest{Key: []byte(large)}) == nil {
					s.CloseSend()
				}
			}()
		}
		time.Sleep(5 * time.Second)
		if n := c.gets.Load(); n < 4 || n > 20 {
			t.Errorf("%d values of 1 MiB were read for a caller that takes none, want about 8", n)
		}
		begun := time.Now()
		l := w.link(nil)
		defer l.Close()
		if _, err := l.Do(t.Context(), get("small")); err != nil || time.Since(begun) > 100*time.Millisecond {
			t.Errorf("another caller had its reply after %s: %v", time.Since(begun), err)
		}
		time.Sleep(30 * time.Second)
		if strings.Count(log.String(), "does not read its replies") != 1 {
			t.Errorf("the log does not name the caller: %s", log)
		}
		if n := c.gets.Load(); n > 20 {
			t.Errorf("%d values of 1 MiB were read for a caller that was ended", n)
		}
	})
}

// Calls that take long do not hold up those behind them.
func TestServeHasNoHeadOfLine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.serve(&echo{handle: func(ctx context.Context, c call) *kverror.Error {
			if string(c.GetGet().GetKey()) == "slow" {
				<-ctx.Done()
			}
			return nil
		}})
		defer w.end()
		l := w.link(nil)
		defer l.Close()
		for range 500 {
			if err := l.Go(get("slow"), time.Now().Add(time.Hour), func(reply, error) {}); err != nil {
				t.Fatal(err)
			}
			synctest.Wait() // a frame each
		}
		start := time.Now()
		if _, err := l.Do(t.Context(), get("quick")); err != nil {
			t.Fatal(err)
		}
		if waited := time.Since(start); waited > 100*time.Millisecond {
			t.Errorf("waited %s behind slow calls", waited)
		}
		time.Sleep(10 * time.Second)
		if !l.Up() {
			t.Error("slow calls took the link down")
		}
	})
}

// young is a server that says how long it has been running, and refuses writes that
// come after their time.
type young struct {
	echo
	born  atomic.Int64 // in milliseconds since 1970
	delay time.Duration
}

func (y *young) uptime() time.Duration {
	return time.Duration(time.Now().UnixMilli()-y.born.Load()) * time.Millisecond
}

func (y *young) Session(s grpc.BidiStreamingServer[kvv1.SessionRequest, kvv1.SessionResponse]) error {
	uptime := func() uint64 { return uint64(y.uptime().Milliseconds()) }
	md := metadata.Pairs(rpc.MDUptime, strconv.FormatUint(uptime(), 10))
	time.Sleep(y.delay)
	return rpc.Serve(rpc.KVServerStream(s), md, rpc.KV, nil, func(_ context.Context, _ time.Time, calls []call, answer func(reply)) func() {
		for _, c := range calls {
			r := &kvv1.SessionReply{Id: c.GetId(), Response: &kvv1.SessionReply_Ping{Ping: &kvv1.PingResponse{UptimeMs: uptime()}}}
			if c.GetPing() == nil && c.GetStartByMs() < uptime() {
				r.Error = kverror.Errorf(codes.Unavailable, kverror.ReasonTooLate, "too late").Proto()
			}
			answer(r)
		}
		return nil
	})
}

// A greeting that was long on its way makes a peer look young, and calls too late,
// only until the next ping.
func TestSlowGreeting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		y := &young{delay: 900 * time.Millisecond}
		y.born.Store(time.Now().Add(-time.Hour).UnixMilli())
		listener, err := w.net.Listen("server:1")
		if err != nil {
			t.Fatal(err)
		}
		w.srv = rpc.Transport{}.NewServer()
		kvv1.RegisterKVServiceServer(w.srv, y)
		go w.srv.Serve(listener)
		defer w.end()
		l := w.link(func(c *rpc.LinkConfig) { c.StartWithin = 600 * time.Millisecond })
		defer l.Close()
		<-l.Ready()
		time.Sleep(time.Second)
		for range 100 {
			if _, err := l.Do(t.Context(), get("a")); err != nil {
				t.Fatalf("after %s: %v", y.uptime()-time.Hour, err)
			}
			time.Sleep(time.Second)
		}
		// A peer that was suspended is younger than it was thought to be. Writes that wait
		// at it must not begin long after.
		y.born.Add(time.Minute.Milliseconds())
		time.Sleep(30 * time.Second)
		c := get("a")
		if _, err := l.Do(t.Context(), c); err != nil {
			t.Fatal(err)
		}
		if by := time.Duration(c.GetStartByMs()) * time.Millisecond; by > y.uptime()+time.Second {
			t.Errorf("the call might begin %s from now", by-y.uptime())
		}
	})
}

// What handlers use is closed after the server has stopped.
func TestStopWaitsForHandlers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		var left atomic.Bool
		entered := make(chan struct{})
		w.serve(&echo{handle: func(ctx context.Context, _ call) *kverror.Error {
			close(entered)
			<-ctx.Done()
			time.Sleep(time.Second)
			left.Store(true)
			return nil
		}})
		l := w.link(nil)
		if err := l.Go(get("a"), time.Now().Add(time.Hour), func(reply, error) {}); err != nil {
			t.Fatal(err)
		}
		<-entered
		w.srv.Stop()
		if !left.Load() {
			t.Error("Stop returned while a handler was running")
		}
		l.Close()
		w.end()
	})
}

// Calls that their callers gave up do not count against the bound.
func TestAbandonedCallsMakeRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.serve(&echo{handle: func(ctx context.Context, _ call) *kverror.Error { <-ctx.Done(); return nil }})
		defer w.end()
		l := w.link(nil)
		defer l.Close()
		<-l.Ready()
		time.Sleep(10 * time.Millisecond)
		before := l.Pending()
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(10*time.Millisecond, cancel)
		if _, err := l.Do(ctx, get("a")); err == nil {
			t.Fatal("no error")
		}
		if n := l.Pending(); n != before {
			t.Errorf("%d calls pending, want %d", n, before)
		}
	})
}
