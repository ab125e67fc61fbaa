package sim

import (
	"context"
	"net"
	"sync/atomic"
)

// ReplyLoss makes connections that lose what they receive between Begin and End. What they send arrives.
type ReplyLoss struct {
	dial   func(context.Context, string) (net.Conn, error)
	losing atomic.Bool
	ended  chan struct{}
}

func NewReplyLoss(dial func(context.Context, string) (net.Conn, error)) *ReplyLoss {
	return &ReplyLoss{dial: dial, ended: make(chan struct{})}
}

// Dial is for client.WithDialer.
func (l *ReplyLoss) Dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := l.dial(ctx, address)
	if err != nil {
		return nil, err
	}
	return lossyConn{conn, l}, nil
}

// Begin must be called only once.
func (l *ReplyLoss) Begin() { l.losing.Store(true) }

// End breaks the connections that have lost something.
func (l *ReplyLoss) End() {
	l.losing.Store(false)
	close(l.ended)
}

type lossyConn struct {
	net.Conn
	loss *ReplyLoss
}

func (c lossyConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if !c.loss.losing.Load() {
		return n, err
	}
	<-c.loss.ended
	c.Close()
	return 0, net.ErrClosed
}
