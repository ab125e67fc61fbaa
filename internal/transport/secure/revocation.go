package secure

import (
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"sync/atomic"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// Refuse says which certificates are refused although their authority has signed them, given the SHA-256 of a certificate. Nil: none.
func (s *TLS) Refuse(revoked func(certificate [sha256.Size]byte) bool) {
	s.revoked.Store(&revoked)
}

func (s *TLS) refuses(certificate [sha256.Size]byte) bool {
	revoked := s.revoked.Load()
	return revoked != nil && *revoked != nil && (*revoked)(certificate)
}

// isRevoked reports whether the other end of a connection has shown a certificate that is to be refused.
func (s *TLS) isRevoked(state tls.ConnectionState) bool {
	return len(state.PeerCertificates) > 0 && s.refuses(sha256.Sum256(state.PeerCertificates[0].Raw))
}

// revocableConn lies beneath TLS. Once the certificate of the other end is revoked, no byte passes in either direction. That also ends
// what no permission check would reach, such as a blocked command, or the writes that this node sends to a node with a stolen key.
// Servers of gRPC do without it: package access refuses each call and ends each stream there, and says why.
type revocableConn struct {
	net.Conn
	security *TLS
	// certificate is the SHA-256 of the other end's certificate, or nil while there is none to watch.
	certificate atomic.Pointer[[sha256.Size]byte]
}

func (s *TLS) revocable(conn net.Conn) *revocableConn { return &revocableConn{Conn: conn, security: s} }

// watch begins to watch the certificate of a completed handshake. A client whose certificate is already revoked keeps its connection,
// so that the refusal of its first request can tell it why.
func (c *revocableConn) watch(state tls.ConnectionState) {
	if len(state.PeerCertificates) > 0 && !c.security.isRevoked(state) {
		c.certificate.Store(new(sha256.Sum256(state.PeerCertificates[0].Raw)))
	}
}

// check closes the connection and returns an error if its certificate has been revoked.
func (c *revocableConn) check() error {
	certificate := c.certificate.Load()
	if certificate == nil || !c.security.refuses(*certificate) {
		return nil
	}
	return errors.Join(&kverror.ConnectError{Sentence: fmt.Sprintf("the certificate of %s was revoked", hostOf(c.RemoteAddr()))}, c.Close())
}

// Read implements net.Conn.
func (c *revocableConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if revoked := c.check(); revoked != nil {
		return 0, revoked
	}
	return n, err
}

// Write implements net.Conn.
func (c *revocableConn) Write(p []byte) (int, error) {
	if err := c.check(); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}
