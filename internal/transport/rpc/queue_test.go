package rpc

import (
	"context"
	"runtime"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

type largeItem [maxFrameBytes]byte

// Under load a queue is never empty.
func TestAQueueDoesNotKeepWhatWasTaken(t *testing.T) {
	q, first := newQueue[*largeItem](), new(largeItem)
	taken := weak.Make(first)
	q.push(first)
	q.push(new(largeItem))
	if frame := q.take(func(item *largeItem) int { return len(item) }); len(frame) != 1 || frame[0] != first {
		t.Fatalf("the frame has %d items, and should have only the first", len(frame))
	}
	runtime.GC()
	if taken.Value() != nil {
		t.Error("the item is still in memory")
	}
	if q.empty() {
		t.Error("the second item is lost")
	}
}

func TestALoopDoesNotKeepAnsweredCallsOfAFrame(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var answer func(*kvv1.SessionReply)
		queued := make(chan struct{})
		l := NewLoop(KV, nil, func(_ context.Context, _ time.Time, _ []*kvv1.SessionCall, reply func(*kvv1.SessionReply)) func() {
			<-queued
			answer = reply
			return nil
		})
		defer l.Close()
		call := func() weak.Pointer[largeItem] {
			ofCaller := new(largeItem)
			if err := l.Go(&kvv1.SessionCall{}, time.Now().Add(time.Second), func(*kvv1.SessionReply, error) { ofCaller[0]++ }); err != nil {
				t.Fatal(err)
			}
			return weak.Make(ofCaller)
		}
		call() // the handler waits with it, so the next two share a frame
		synctest.Wait()
		answered, waiting := call(), call()
		close(queued)
		synctest.Wait()
		answer(&kvv1.SessionReply{Id: 0})
		runtime.GC()
		if answered.Value() != nil || waiting.Value() == nil {
			t.Errorf("in memory: the answered call %v, the waiting call %v", answered.Value() != nil, waiting.Value() != nil)
		}
		answer(&kvv1.SessionReply{Id: 1})
	})
}
