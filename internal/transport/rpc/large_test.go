package rpc_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/internal/sys/background"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

func put(bytes int) call {
	return &kvv1.SessionCall{Request: &kvv1.SessionCall_Put{Put: &kvv1.PutRequest{Key: []byte("film"), Value: make([]byte, bytes)}}}
}

// far makes the network slow: a connection carries 5 MB in a second.
func (w *world) far() {
	w.net.SetLatency(func(string, string) (base, jitter time.Duration) { return 50 * time.Millisecond, 0 })
}

// While large values are on their way small calls are answered as ever, and the peer does not
// look dead.
func TestLargeCallsHoldNothingUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.far()
		w.serve(&echo{})
		l := w.link(nil)
		if _, err := l.Do(t.Context(), get("a")); err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		var large sync.WaitGroup
		for range 4 {
			large.Go(func() {
				if _, err := l.Do(t.Context(), put(7<<20)); err != nil {
					t.Errorf("a large value: %v", err)
				}
			})
		}
		moved := make(chan struct{})
		go func() { large.Wait(); close(moved) }()
		for moving := true; moving; {
			asked := time.Now()
			if _, err := l.Do(t.Context(), get("a")); err != nil {
				t.Fatalf("a small call: %v", err)
			}
			if took := time.Since(asked); took > 150*time.Millisecond {
				t.Errorf("a small call took %s", took)
			}
			select {
			case <-moved:
				moving = false
			case <-time.After(10 * time.Millisecond):
			}
		}
		if took := time.Since(began); took < 3*time.Second {
			t.Errorf("the large values took %s: too little to hold anything up", took)
		}
		l.Close()
		w.end()
	})
}

// What has not been sent of a large call that nobody waits for any more is not sent.
func TestLargeCallIsGivenUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.far()
		e := &echo{}
		w.serve(e)
		l := w.link(nil)
		<-l.Ready()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := l.Do(ctx, put(32<<20)); kverror.AsError(err).Reason != kverror.ReasonDeadline {
			t.Fatalf("32 MiB in a second: %v", err)
		}
		time.Sleep(time.Minute)
		if n := e.calls.Load(); n != 0 {
			t.Errorf("%d calls arrived", n)
		}
		if n := l.Pending(); n > 1 { // a ping may be
			t.Errorf("%d calls are pending", n)
		}
		l.Close()
		w.end()
	})
}

// A large write that was sent to a peer which falls silent may begin there later than a small
// one, and does not fail before that is over.
func TestLargeWriteOutlivesSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.serve(&echo{})
		l := w.link(func(c *rpc.LinkConfig) { c.StartWithin = 600 * time.Millisecond })
		<-l.Ready()
		time.Sleep(time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		w.net.SetLatency(func(from, _ string) (base, jitter time.Duration) {
			if from == "client" {
				return 50 * time.Millisecond, 0
			}
			return 0, 0
		})
		began := time.Now()
		endLane := l.SlowLane()
		time.AfterFunc(time.Second, func() {
			w.net.Cut("server", "client")
			endLane()
		})
		time.AfterFunc(2400*time.Millisecond, func() {
			_, err := l.Do(ctx, put(1))
			if took := time.Since(began); err == nil || took > 5*time.Second {
				t.Errorf("a small write ended with %v after %s: it should not wait for the large one", err, took)
			}
		})
		_, err := l.Do(ctx, put(8<<20))
		wantReason(t, err, kverror.ReasonLinkBroken)
		if took, least := time.Since(began), 8*time.Second+600*time.Millisecond; took < least || took > least+2*time.Second {
			t.Errorf("it failed after %s, want %s and little more", took, least)
		}
		l.Close()
		w.end()
	})
}

// Large calls that are made before there is a connection are sent once there is.
func TestLargeCallWaitsForTheConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.serve(&echo{})
		l := w.link(nil)
		if _, err := l.Do(t.Context(), put(1<<20)); err != nil {
			t.Error(err)
		}
		l.Close()
		nobody := newWorld(t).link(nil)
		_, err := nobody.Do(t.Context(), put(1<<20))
		wantReason(t, err, kverror.ReasonNotSent)
		nobody.Close()
		w.end()
	})
}

// A server that has no room for a large value refuses it before its bytes are sent.
func TestLargeCallsWaitForRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		release := make(chan struct{})
		e := &echo{handle: func(context.Context, call) *kverror.Error { <-release; return nil }}
		listener, err := w.net.Listen("server:1")
		if err != nil {
			t.Fatal(err)
		}
		inside := background.NewTasks()
		w.srv = rpc.Transport{LargeCalls: inside}.NewServer()
		kvv1.RegisterKVServiceServer(w.srv, e)
		go w.srv.Serve(listener)
		l := w.link(nil)
		var calls sync.WaitGroup
		for range 3 {
			calls.Go(func() {
				if _, err := l.Do(t.Context(), put(10<<20)); err != nil {
					t.Errorf("a value there was room for: %v", err)
				}
			})
		}
		time.Sleep(time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		began := time.Now()
		_, err = l.Do(ctx, put(10<<20))
		if e := wantReason(t, err, kverror.ReasonOverloaded); !e.NothingDone() || e.RetryAfter == 0 {
			t.Errorf("refused with %+v", e)
		}
		if waited := time.Since(began); waited < 900*time.Millisecond || waited > 1200*time.Millisecond {
			t.Errorf("refused after %s, want about half of the time there was", waited)
		}
		if n, counted := e.calls.Load(), inside.Running(); n != 3 || counted != 3 {
			t.Errorf("%d calls arrived and %d are counted, want 3", n, counted)
		}
		time.AfterFunc(time.Second, func() { close(release) })
		if _, err := l.Do(t.Context(), put(10<<20)); err != nil {
			t.Errorf("a value that room was made for: %v", err)
		}
		calls.Wait()
		l.Close()
		w.end()
		if n := inside.Running(); n != 0 {
			t.Errorf("%d calls are counted after the last", n)
		}
	})
}
