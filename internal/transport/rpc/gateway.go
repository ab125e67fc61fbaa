package rpc

import (
	"cmp"
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/kvasirdb/kvasir/internal/transport/budget"
	"github.com/kvasirdb/kvasir/internal/transport/port"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// Gateway admits clients that speak a protocol other than gRPC. They present the same certificates, tokens and passwords, and
// what they send and what waits for them is bounded in the same way.
type Gateway struct{ callers *callers }

// NewGateway returns a gateway that uses the transport's TLS settings and limits.
func (t Transport) NewGateway() *Gateway {
	t.Security = cmp.Or(t.Security, &secure.TLS{})
	return &Gateway{t.newCallers()}
}

// MaxGatewayConns is how many clients the Redis port may have: a quarter of the files that the process may open. Tables and other connections
// need the rest.
func MaxGatewayConns() int { return port.OpenFiles() / 4 }

// ErrPlainText: the client speaks plain text at a port that wants TLS. The connection is good only for saying so.
var ErrPlainText = errors.New("the client speaks plain text: this port wants TLS")

// Handshake sets up TLS on an accepted connection if the gateway has a certificate. It waits for the client's first bytes, and
// answers a client that is at the wrong port, or for which there is no room.
func (d *Gateway) Handshake(conn net.Conn) (*GatewayConn, error) {
	security := d.callers.server.Security
	begun, err := security.Begin(conn)
	if err != nil {
		return nil, err
	}
	info := secure.AuthInfo(begun)
	if begun, err = port.Of(conn).Check(begun); err != nil {
		return nil, err
	}
	g := &GatewayConn{Conn: begun, caller: d.callers.connected(conn, info)}
	if _, encrypted := info.(credentials.TLSInfo); !encrypted && security.Encrypts() {
		return g, ErrPlainText
	}
	g.mu.throttle = g.caller.newThrottle()
	return g, nil
}

// GatewayConn is the connection of a client that has come through a Gateway. One goroutine at a time may read, and one may write.
type GatewayConn struct {
	net.Conn
	caller *caller
	mu     struct {
		sync.Mutex
		throttle replyThrottle
	}
}

// Context returns a context for the client's requests, in which PeerOf and FirstOn work. When the client has read
// none of its replies for too long, it ends, and the connection, too.
func (g *GatewayConn) Context(parent context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(peer.NewContext(parent, &peer.Peer{Addr: g.RemoteAddr(), AuthInfo: g.caller}))
	stop := context.AfterFunc(g.caller.ended, func() {
		cancel(context.Cause(g.caller.ended))
		g.Close()
	})
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

// Memory returns the connection's account in the memory budget.
func (g *GatewayConn) Memory() *budget.Account { return g.caller.mu.account } // it changes only for nodes

// Begin returns how many of the next n requests may be served at once, given the size that their replies are expected to
// have. It is at least one. End must follow.
// REQUIRES: no reply waits for the client.
func (g *GatewayConn) Begin(n int) int {
	room := g.caller.room()
	g.mu.Lock()
	defer g.mu.Unlock()
	n = min(n, max(1, g.mu.throttle.more(time.Now(), 0, room)))
	g.mu.throttle.begin(n)
	return n
}

// End notes that the requests that Begin let begin have their replies, and how many bytes those have together. Further ones
// are expected to be as large.
func (g *GatewayConn) End(replies, bytes int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for range replies {
		g.mu.throttle.replied(bytes/replies, false)
	}
	g.mu.throttle.begin(-g.mu.throttle.fresh)
}

// Reply counts a reply that begins to wait for the client. It returns false if there is no room for it: it must be dropped,
// and may be made again later. Otherwise Written must follow. A reply that cannot be made again is counted in any case.
func (g *GatewayConn) Reply(bytes int, again bool) bool {
	if bytes <= budget.SmallBytes {
		return true
	}
	if again {
		return g.caller.take(bytes)
	}
	g.caller.owe(bytes)
	return true
}

// Written ends what Reply has begun, once the reply has been written or dropped.
func (g *GatewayConn) Written(bytes int) {
	if bytes > budget.SmallBytes {
		g.caller.owe(-bytes)
	}
}

// Pages gives the client the time of a person to read a long reply, of which only one page waits in memory. It ends with a call of end.
func (g *GatewayConn) Pages() (end func()) { return g.caller.readsPages() }

// Write implements net.Conn. It fails if the client takes nothing for too long.
func (g *GatewayConn) Write(p []byte) (written int, err error) {
	for len(p) > 0 && err == nil {
		piece := p[:min(len(p), pieceBytes)]
		if err = g.SetWriteDeadline(time.Now().Add(g.caller.readTimeout() + 2*callerInterval)); err != nil { // caller.check comes first
			return written, err
		}
		n := 0
		n, err = g.Conn.Write(piece)
		g.caller.taken.Add(1)
		p, written = p[n:], written+n
	}
	return written, err
}

// Receive waits until there is room for a large request that the client has begun to send, or refuses it. leave must be
// called once the request has been served.
func (g *GatewayConn) Receive(ctx context.Context, bytes int) (leave func(), _ error) {
	return g.caller.all.ofClients.admit(ctx, int64(bytes))
}

// Sends notes that the client has sent something while a Write waits. That may then wait on: some clients read only once they have sent all.
func (g *GatewayConn) Sends() {
	g.caller.taken.Add(1)
	_ = g.SetWriteDeadline(time.Now().Add(g.caller.readTimeout() + 2*callerInterval)) // if it fails, so does the write
}
