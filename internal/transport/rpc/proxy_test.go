package rpc_test

import (
	"context"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// balancer gives each stream to another node, which has run for an hour longer than the one before. put gets the writes, with the
// uptime of their node, and may end the stream.
type balancer struct {
	kvv1.UnimplementedKVServiceServer
	streams atomic.Int64
	put     func(c call, uptime time.Duration) error
}

func (b *balancer) Session(s grpc.BidiStreamingServer[kvv1.SessionRequest, kvv1.SessionResponse]) error {
	node := b.streams.Add(1)
	uptime := time.Duration(node) * time.Hour
	err := s.SendHeader(metadata.Pairs(rpc.MDIncarnation, strconv.FormatInt(node, 10), rpc.MDUptime, strconv.FormatInt(uptime.Milliseconds(), 10)))
	for err == nil {
		var frame *kvv1.SessionRequest
		frame, err = s.Recv()
		for _, c := range frame.GetCalls() {
			if c.GetPut() != nil && err == nil {
				err = b.put(c, uptime)
			}
			if err == nil {
				err = s.Send(&kvv1.SessionResponse{Replies: []reply{{Id: c.Id}}})
			}
		}
	}
	return err
}

// putThrough writes a value through a balancer, and returns how long that took.
func putThrough(t *testing.T, b *balancer, size int) (took time.Duration, err error) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		listener, listenErr := w.net.Listen("server:1")
		if listenErr != nil {
			t.Fatal(listenErr)
		}
		w.srv = rpc.Transport{}.NewServer()
		kvv1.RegisterKVServiceServer(w.srv, b)
		go w.srv.Serve(listener)
		defer w.end()
		l := w.link(func(c *rpc.LinkConfig) { c.StartWithin, c.Proxied = rpc.StartWithin, true })
		defer l.Close()
		<-l.Ready()
		began := time.Now()
		_, err = l.Do(context.Background(), &kvv1.SessionCall{Request: &kvv1.SessionCall_Put{Put: &kvv1.PutRequest{Value: make([]byte, size)}}})
		took = time.Since(began)
	})
	return took, err
}

// By the uptime of the link's node, the write would always be too late at one node, and never at another.
func TestLargeWriteBeginsByTheUptimeOfItsNode(t *testing.T) {
	_, err := putThrough(t, &balancer{put: func(c call, uptime time.Duration) error {
		if left := time.Duration(c.GetStartByMs())*time.Millisecond - uptime; left < rpc.StartWithin || left > 2*time.Second {
			t.Errorf("the write may begin for %s", left)
		}
		return nil
	}}, 2*rpc.LargeBytes)
	if err != nil {
		t.Error(err)
	}
}

// A proxy that ends a stream may have passed a write on. If the client wrote again at once, the older write could begin last, and win.
func TestYoungWritesOutliveTheStreamOfAProxy(t *testing.T) {
	for _, size := range []int{1, 2 * rpc.LargeBytes} {
		took, err := putThrough(t, &balancer{put: func(call, time.Duration) error { return status.Error(codes.Internal, "the proxy has reset the stream") }}, size)
		if err == nil || took < rpc.StartWithin || took > 3*time.Second {
			t.Errorf("a write of %d bytes has ended after %s of virtual time: %v", size, took, err)
		}
	}
}
