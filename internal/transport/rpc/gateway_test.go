package rpc_test

import (
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

// Replies that are made at the same moment share the room: none is let in because the others are not counted yet.
func TestRepliesAtOnceShareTheRoom(t *testing.T) {
	near, far := net.Pipe()
	defer far.Close()
	g, err := rpc.Transport{}.NewGateway().Handshake(near)
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close()
	for range 2000 {
		var kept atomic.Int64
		var replies sync.WaitGroup
		begin := make(chan struct{})
		for range 40 {
			replies.Go(func() {
				<-begin
				if g.Reply(1<<20, true) {
					kept.Add(1)
				}
			})
		}
		close(begin)
		replies.Wait()
		for range kept.Load() {
			g.Written(1 << 20)
		}
		if n := kept.Load(); n != 16 { // half of what all clients have together
			t.Fatalf("%d replies of 1 MiB may wait, want 16", n)
		}
	}
}
