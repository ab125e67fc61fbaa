package rpc

import (
	"context"
	"net"

	"google.golang.org/grpc/credentials"

	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// PeerOf returns the peer that has made a call or opened a stream.
func PeerOf(ctx context.Context) secure.Peer { return callerOf(ctx).peer() }

// knownPeer is a peer, as it was verified with a certificate of this process.
type knownPeer struct {
	by *secure.Identity
	secure.Peer
}

// peer returns the peer of the connection. Whether its certificate is that of a process, and of the same cluster, depends on
// this process's own certificate, which may change while the connection is open.
func (c *caller) peer() secure.Peer {
	if c.conn == nil {
		return secure.Peer{}
	}
	by := c.all.server.Security.InUse()
	if p := c.known.Load(); p != nil && p.by == by {
		return p.Peer
	}
	p := &knownPeer{by, c.all.server.peer(c.conn, c.AuthInfo)}
	c.known.Store(p)
	return p.Peer
}

// peer returns the peer of an accepted connection.
func (t Transport) peer(conn net.Conn, info credentials.AuthInfo) secure.Peer {
	p := t.Security.Peer(conn.RemoteAddr(), info)
	if !p.Encrypted && t.Identify != nil {
		p.Name, p.Process = t.Identify(conn)
	}
	return p
}
