package clusterlink

import (
	"context"
	"net"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

// maxSilence is the longest time for which a line may carry nothing before it counts as broken.
const maxSilence = time.Minute

// line tells a slow connection from a broken one. gRPC hands over only whole messages, and one may take hours, so a line counts the bytes
// below gRPC. It is safe for concurrent use.
type line struct {
	dialer rpc.Dialer
	// minSilence is how long a quick line may carry nothing. silence is a time.Duration that extends it.
	minSilence        time.Duration
	silence, received atomic.Int64
}

func (l *line) dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := l.dialer(ctx, address)
	if err != nil {
		return nil, err
	}
	return countingConn{conn, &l.received}, nil
}

type countingConn struct {
	net.Conn
	received *atomic.Int64
}

func (c countingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.received.Add(int64(n))
	return n, err
}

// observeDelay adapts the timeout to how long the last message took. On a full line, TCP pauses for several round trips after a loss.
func (l *line) observeDelay(d time.Duration) { l.silence.Store(int64(4 * d)) }

func (l *line) timeout() time.Duration {
	return min(max(time.Duration(l.silence.Load()), l.minSilence), maxSilence)
}

// await runs a call, and cancels it once the line is silent. The next call then gets twice the time.
func (l *line) await(ctx context.Context, call func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	done, timeout := make(chan error, 1), l.timeout()
	go func() { done <- call(ctx) }()
	for seen, since := l.received.Load(), time.Now(); time.Since(since) < timeout; {
		select {
		case err := <-done:
			return err
		case <-time.After(time.Second):
		}
		if now := l.received.Load(); now != seen {
			seen, since = now, time.Now()
		}
	}
	cancel()
	<-done
	l.silence.Store(int64(2 * timeout))
	return context.DeadlineExceeded
}

const (
	keepAliveInterval = 5 * time.Second
	// keepAliveBytes is more than the reply to a health check, so that these replies alone do not keep a line alive.
	keepAliveBytes = 512
)

// keepAlive sends requests while bytes arrive, until ctx ends. A server that hears nothing sends a ping, which waits behind the data on a
// slow line, and then closes the connection for lack of an answer.
func (l *line) keepAlive(ctx context.Context, conn *grpc.ClientConn) error {
	for seen := l.received.Load(); sleep(ctx, keepAliveInterval); {
		if now := l.received.Load(); now-seen >= keepAliveBytes {
			seen = now
			short, cancel := context.WithTimeout(ctx, keepAliveInterval)
			_, _ = healthv1.NewHealthClient(conn).Check(short, &healthv1.HealthCheckRequest{}) // only the request matters
			cancel()
		}
	}
	return ctx.Err()
}
