package httpkv

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"

	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// listener accepts connections for an rpc.Gateway.
type listener struct {
	net.Listener
	gateway *rpc.Gateway
	work    context.Context
}

// Accept implements net.Listener.
func (l listener) Accept() (net.Conn, error) {
	raw, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c := &conn{Conn: raw, gateway: l.gateway}
	c.open, c.end = context.WithCancel(l.work)
	return c, nil
}

// conn is a connection. It enters with its first read, because a handshake in Accept would hold up all other clients.
// Package http makes that read before anything else, and serves one request of a connection at a time.
type conn struct {
	net.Conn // as it was accepted
	gateway  *rpc.Gateway
	open     context.Context
	end      context.CancelFunc

	transport *rpc.GatewayConn
	// ctx is that of all requests. It ends with the connection.
	ctx context.Context
	// plain is set if the client speaks plain text at a port that wants TLS.
	plain bool
	// caller is who the client is by the header authorization. It is nil before the first request that gets in.
	caller        *access.Caller
	authorization string
}

// Read implements net.Conn.
func (c *conn) Read(p []byte) (int, error) {
	if c.transport == nil {
		transport, err := c.gateway.Handshake(c.Conn)
		if c.plain = errors.Is(err, rpc.ErrPlainText); err != nil && !c.plain {
			return 0, io.EOF // the gateway has logged it, or answered the client
		}
		var release context.CancelFunc
		c.ctx, release = transport.Context(c.open)
		context.AfterFunc(c.open, release)
		c.transport = transport
	}
	return c.transport.Read(p)
}

// Write implements net.Conn.
func (c *conn) Write(p []byte) (int, error) {
	if c.transport == nil {
		return 0, net.ErrClosed
	}
	return c.transport.Write(p)
}

// Close implements net.Conn.
func (c *conn) Close() error {
	c.end()
	return c.Conn.Close()
}

// logIn returns the caller of a request. A proxy sends the requests of several users over one connection, so each one counts with
// its own header. The caller's rights follow the topology by themselves.
func (c *conn) logIn(guard *access.Guard, authorization string) (*access.Caller, error) {
	if c.caller == nil || authorization != c.authorization {
		caller, err := guard.Enter(c.ctx, secure.ParseLogin(authorization))
		if err != nil {
			return nil, err
		}
		c.caller, c.authorization = caller, authorization
	}
	return c.caller, nil
}

type connKey struct{}

func withConn(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, c)
}

func connOf(r *http.Request) *conn { return r.Context().Value(connKey{}).(*conn) }
