package rpc

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/kvasirdb/kvasir/internal/transport/port"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// MixedListener accepts connections with and without TLS. It is for HTTP.
type MixedListener struct {
	net.Listener
	Security *secure.TLS
}

// Accept implements net.Listener.
func (l MixedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &MixedConn{Conn: conn, security: l.Security}, nil
}

// MixedConn is a connection whose first byte shows whether the client uses TLS.
type MixedConn struct {
	net.Conn // as it was accepted
	security *secure.TLS
	// begun is the connection to read from and to write to. The first read sets it.
	begun atomic.Pointer[net.Conn]
	// info is what the handshake has found. It is set before begun.
	info credentials.AuthInfo
	// caller is who has connected. Only requests use it, of which there is one at a time.
	caller *caller
}

// Read implements net.Conn.
func (c *MixedConn) Read(p []byte) (int, error) {
	if c.begun.Load() == nil {
		begun, err := c.security.Begin(c.Conn, "http/1.1", "h2") // a client of gRPC offers only h2, and is to learn the right port
		if err != nil {
			return 0, err
		}
		c.info = secure.AuthInfo(begun)
		if begun, err = port.Of(c.Conn).Check(begun); err != nil {
			return 0, io.EOF // the client has its answer, or has left
		}
		c.begun.Store(&begun)
	}
	return (*c.begun.Load()).Read(p)
}

// Write implements net.Conn. It fails if the client does not read, which would otherwise keep its connection for ever.
func (c *MixedConn) Write(p []byte) (int, error) {
	if err := c.SetWriteDeadline(time.Now().Add(slowReaderTimeout + TransferTime(int64(len(p))))); err != nil {
		return 0, err
	}
	if begun := c.begun.Load(); begun != nil {
		return (*begun).Write(p)
	}
	return c.Conn.Write(p)
}

// Close implements net.Conn.
func (c *MixedConn) Close() error {
	if begun := c.begun.Load(); begun != nil {
		return (*begun).Close()
	}
	return c.Conn.Close()
}

// Encrypted reports whether the connection of a request has TLS.
func (c *MixedConn) Encrypted() bool {
	_, encrypted := c.info.(credentials.TLSInfo)
	return encrypted
}

// Visitor returns a context for a request on the connection in which PeerOf, secure.LoginOf and FirstOn work as they do for gRPC.
// authorization is the HTTP header of that name. encrypted is false if the connection has no TLS. Nobody is known then.
func (c *MixedConn) Visitor(ctx context.Context, authorization string) (_ context.Context, encrypted bool) {
	if !c.Encrypted() {
		return ctx, false
	}
	if c.caller == nil {
		all := &callers{logger: slog.New(slog.DiscardHandler), server: Transport{Security: c.security}}
		c.caller = all.connected(c, c.info)
	}
	ctx = peer.NewContext(ctx, &peer.Peer{Addr: c.RemoteAddr(), AuthInfo: c.caller})
	if authorization != "" {
		ctx = metadata.NewIncomingContext(ctx, metadata.Pairs(secure.MDAuthorization, authorization))
	}
	return ctx, true
}

// IsOwnName reports whether the header Host of a request is an address, localhost, or one of some names. Each may have a port. A port
// without TLS answers to no other name: any web site can point its own name at the port, and its scripts could then use it.
func IsOwnName(header string, names ...string) bool {
	host := withoutPort(header)
	_, notAddress := netip.ParseAddr(host)
	return notAddress == nil || strings.EqualFold(host, "localhost") ||
		host != "" && slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(host, withoutPort(name)) })
}

func withoutPort(address string) string {
	if host, _, err := net.SplitHostPort(address); err == nil {
		address = host
	}
	return strings.Trim(address, "[]")
}
