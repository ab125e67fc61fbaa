package rpc

import (
	"context"
	"net"
	"time"
)

// MaxTunnels is maxTunnels.
const MaxTunnels = maxTunnels

// Enter is enter.
func (s *Tunnel) Enter(ctx context.Context) (leave func(), _ error) { return s.enter(ctx) }

// Receive reads a message from a connection for frames.
func Receive(conn net.Conn, message any) error { return newFrameConn(conn, nil).receive(message) }

// Hello is hello.
func Hello(conn net.Conn) (token string, _ net.Conn, err error) { return hello(conn) }

// SlowLane gives a link a lane whose calls learn of its end only after its connection was closed, and returns a function that ends it.
func (l *Link[C, R]) SlowLane() (end func()) {
	ctx, end := context.WithCancel(context.Background())
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.lane = l.newLargeLane(slowParent{ctx})
	return end
}

// slowParent is a context that ends a moment before its children, as any may.
type slowParent struct{ context.Context }

func (slowParent) Value(any) any { return nil } // or children would find the context within

func (p slowParent) AfterFunc(f func()) (stop func() bool) {
	return context.AfterFunc(p.Context, func() { time.AfterFunc(time.Millisecond, f) })
}
