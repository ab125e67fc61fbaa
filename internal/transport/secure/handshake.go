package secure

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// handshakeTimeout bounds how long a server waits for the handshake of a connection.
const handshakeTimeout = 10 * time.Second

// The first byte of a TLS record is its type.
const (
	alertRecord     = 21
	handshakeRecord = 22
)

// The first frame of an HTTP/2 server is a settings frame. Its type is at this place.
const (
	frameType     = 3
	settingsFrame = 4
)

// wantsTLS is the TLS alert "protocol version". A server with TLS sends it to clients without, so that they
// can report what is wrong.
var wantsTLS = []byte{alertRecord, 3, 1, 0, 2, 2, 70}

// Client secures a connection that was made to an address, and closes it if that fails.
func (s *TLS) Client(ctx context.Context, conn net.Conn, address string) (net.Conn, error) {
	config := s.config()
	if config == nil {
		return conn, nil
	}
	secure, err := s.client(ctx, conn, address, address, config)
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return secure, nil
}

// client makes the handshake with address, whose certificate must be for the host of name.
func (s *TLS) client(ctx context.Context, conn net.Conn, address, name string, config *tls.Config) (*tls.Conn, error) {
	config = config.Clone()
	config.ServerName = HostIn(name)
	revocable := s.revocable(conn)
	secure := tls.Client(revocable, config)
	if err := secure.HandshakeContext(ctx); err != nil {
		return secure, s.tlsError(address, err)
	}
	if _, kind := s.nameOf(secure.ConnectionState()); s.accessOn() && kind != ofProcess {
		return secure, &kverror.ConnectError{Sentence: notAProcess(address)}
	}
	revocable.watch(secure.ConnectionState())
	if s.isRevoked(secure.ConnectionState()) {
		return secure, &kverror.ConnectError{Sentence: wasRevoked(address)}
	}
	return secure, nil
}

func notAProcess(peer string) string {
	return fmt.Sprintf("%s shows a certificate that is not one of a node or an orchestrator of this cluster: issue one with kvctl tls issue node", peer)
}

func wasRevoked(peer string) string {
	return fmt.Sprintf("%s shows a certificate that was revoked: issue another one with kvctl tls issue node", peer)
}

// Server secures an accepted connection when it is first read. It is for connections between processes: a user's
// certificate and a revoked one end the connection, also one that is open when the cluster begins to refuse them.
func (s *TLS) Server(conn net.Conn) net.Conn {
	config := s.config()
	if config == nil {
		return conn
	}
	return &acceptedConn{Conn: tls.Server(conn, config), raw: conn, security: s}
}

// acceptedConn makes the handshake with its first read.
type acceptedConn struct {
	*tls.Conn
	raw      net.Conn
	security *TLS
	once     sync.Once
	err      error
	// kind says whose certificate the client has shown, as it was verified with a certificate of this process.
	kind certificateKind
	by   *Identity
}

// Read implements net.Conn.
func (c *acceptedConn) Read(p []byte) (int, error) {
	c.once.Do(func() {
		ctx, cancel := context.WithTimeout(context.Background(), handshakeTimeout)
		defer cancel()
		c.err = c.security.accept(ctx, c.Conn, c.raw)
	})
	if c.err != nil {
		return 0, c.err
	}
	n, err := c.Conn.Read(p)
	if by := c.security.InUse(); c.by != by {
		c.by = by
		_, c.kind = c.security.nameOf(c.Conn.ConnectionState())
	}
	cause, peer := "", c.raw.RemoteAddr()
	switch {
	case c.kind == ofUser || c.kind == "" && c.security.accessOn():
		cause = notAProcess(hostOf(peer))
	case c.security.isRevoked(c.Conn.ConnectionState()):
		cause = wasRevoked(hostOf(peer))
	}
	if cause != "" {
		c.security.refusals.logRefusal(c.security.logger, peer, cause)
		return 0, errors.Join(&kverror.ConnectError{Sentence: cause}, c.Close())
	}
	return n, err
}

// Encrypts reports whether connections have TLS.
func (s *TLS) Encrypts() bool { return s.config() != nil }

// Begin reads the first byte of an accepted connection. If the client uses TLS, it makes the handshake, and AuthInfo says
// who the client is. The client may have a certificate, and needs none. Without TLS of its own, Begin reads nothing.
func (s *TLS) Begin(raw net.Conn, protocols ...string) (net.Conn, error) {
	if !s.Encrypts() {
		return &plainServerConn{Conn: raw, security: s}, nil
	}
	first := make([]byte, 1)
	if _, err := io.ReadFull(raw, first); err != nil {
		return nil, err
	}
	conn := Unread(raw, first)
	if first[0] != handshakeRecord {
		return conn, nil
	}
	config := s.config().Clone()
	config.ClientAuth, config.NextProtos = tls.VerifyClientCertIfGiven, protocols
	ctx, cancel := context.WithTimeout(context.Background(), handshakeTimeout)
	defer cancel()
	revocable := s.revocable(conn)
	secure := tls.Server(revocable, config)
	err := s.accept(ctx, secure, conn)
	revocable.watch(secure.ConnectionState())
	return secure, err
}

// accept makes the server's side of the handshake, and logs a failure. It does not log clients that only
// check whether the port is open.
func (s *TLS) accept(ctx context.Context, secure *tls.Conn, raw net.Conn) error {
	err := secure.HandshakeContext(ctx)
	if err == nil {
		return nil
	}
	if plain, ok := errors.AsType[tls.RecordHeaderError](err); ok && plain.Conn != nil {
		_ = raw.SetWriteDeadline(time.Now().Add(time.Second)) // best effort: the connection is over
		_, _ = raw.Write(wantsTLS)
	}
	explained := s.tlsError(hostOf(raw.RemoteAddr()), err)
	if !kverror.IsHangUp(err) && !kverror.IsTimeout(err) && !errors.Is(err, net.ErrClosed) {
		s.refusals.logRefusal(s.logger, raw.RemoteAddr(), explained.Error())
	}
	return explained
}

// AuthInfo returns what the handshake of a connection has found, given what Begin returned.
func AuthInfo(conn net.Conn) credentials.AuthInfo {
	if secure, ok := conn.(*tls.Conn); ok {
		return tlsInfo(secure)
	}
	return plainInfo()
}

// Credentials makes gRPC use s for connections to an address, or for a server. timeout is how long a server may be silent
// in each step of opening a connection.
func (s *TLS) Credentials(address string, timeout time.Duration) credentials.TransportCredentials {
	return grpcCredentials{s, address, timeout}
}

// grpcCredentials makes gRPC use the certificates of a TLS.
type grpcCredentials struct {
	*TLS
	// address is the address that a client connects to.
	address string
	timeout time.Duration
}

// ClientHandshake implements credentials.TransportCredentials.
func (c grpcCredentials) ClientHandshake(ctx context.Context, authority string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	config := c.config()
	if config == nil {
		return c.greeted(conn), plainInfo(), nil
	}
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	secure, err := c.client(ctx, conn, c.address, authority, withHTTP2(config))
	if err != nil {
		return nil, nil, err
	}
	return c.greeted(secure), tlsInfo(secure), nil
}

// ServerHandshake implements credentials.TransportCredentials.
func (c grpcCredentials) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	config := c.config()
	if config == nil {
		return &plainServerConn{Conn: conn, security: c.TLS}, plainInfo(), nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), handshakeTimeout)
	defer cancel()
	config = withHTTP2(config)
	if c.access.Load() != 0 && config.ClientAuth == tls.RequireAndVerifyClientCert {
		config = config.Clone()
		config.ClientAuth = tls.VerifyClientCertIfGiven
	}
	secure := tls.Server(conn, config)
	if err := c.accept(ctx, secure, conn); err != nil {
		return nil, nil, err
	}
	return secure, tlsInfo(secure), nil
}

func withHTTP2(config *tls.Config) *tls.Config {
	if slices.Contains(config.NextProtos, "h2") {
		return config
	}
	config = config.Clone()
	config.NextProtos = append(slices.Clone(config.NextProtos), "h2")
	return config
}

func tlsInfo(c *tls.Conn) credentials.AuthInfo {
	return credentials.TLSInfo{State: c.ConnectionState(), CommonAuthInfo: credentials.CommonAuthInfo{SecurityLevel: credentials.PrivacyAndIntegrity}}
}

func plainInfo() credentials.AuthInfo {
	_, info, _ := insecure.NewCredentials().ClientHandshake(context.Background(), "", nil) // it looks at none of them
	return info
}

// Info implements credentials.TransportCredentials.
func (c grpcCredentials) Info() credentials.ProtocolInfo {
	config := c.config()
	if config == nil {
		return insecure.NewCredentials().Info()
	}
	return credentials.NewTLS(config).Info()
}

// Clone implements credentials.TransportCredentials.
func (c grpcCredentials) Clone() credentials.TransportCredentials { return c }

// OverrideServerName implements credentials.TransportCredentials.
func (c grpcCredentials) OverrideServerName(string) error {
	return errors.New("the name of a server is that of its address")
}

// greetedConn is a client's connection that finds out why a server does not greet it. With TLS 1.3 the
// client's handshake succeeds before the server refuses the certificate, so the reason comes with the first
// read. In plain text the first byte shows whether the server wants TLS.
type greetedConn struct {
	net.Conn
	security *TLS
	address  string
	// timeout bounds the first read.
	timeout time.Duration
	// heard is closed when the first read has ended. Only the reader uses begun.
	heard chan struct{}
	begun bool
	err   error // of the first read
}

func (c grpcCredentials) greeted(conn net.Conn) net.Conn {
	return &greetedConn{Conn: conn, security: c.TLS, address: c.address, timeout: c.timeout, heard: make(chan struct{})}
}

// Read implements net.Conn.
func (c *greetedConn) Read(p []byte) (int, error) {
	if !c.begun {
		_ = c.SetReadDeadline(time.Now().Add(c.timeout)) // a connection that is closed fails the read, too
	}
	n, err := c.Conn.Read(p)
	if !c.begun {
		c.begun = true
		_ = c.SetReadDeadline(time.Time{})
		if cause := c.cause(p[:n], err); cause != nil {
			n, err, c.err = 0, cause, cause
		}
		close(c.heard)
	}
	return n, err
}

// Write implements net.Conn. If the server has closed the connection, Write returns the reason that Read has
// found.
func (c *greetedConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if err != nil && kverror.IsHangUp(err) {
		<-c.heard // at once: there is nothing to wait for on a connection that has ended
		if c.err != nil {
			err = c.err
		}
	}
	return n, err
}

// refusal matches the answer of a port that does not serve a client of gRPC: see package port. People will read the message, so it may
// only have printable characters.
var refusal = regexp.MustCompile(`(?s)^HTTP/1\.1 .*\r\n\r\n\{"reason":"([A-Z_]+)","message":"([ !#-~]{1,300})"\}`)

// cause returns why the first bytes are no greeting, or nil.
func (c *greetedConn) cause(first []byte, err error) error {
	conn, secure := c.Conn.(*tls.Conn)
	var remote *net.OpError
	switch m := refusal.FindSubmatch(first); {
	case m != nil && string(m[1]) == kverror.ReasonWrongPort:
		return fmt.Errorf("%s%s%w", kverror.GreetingMarker, kverror.WrongPortMarker, &kverror.ConnectError{Sentence: fmt.Sprintf("%s %s", c.address, bytes.TrimPrefix(m[2], []byte("this ")))})
	case m != nil && string(m[1]) == kverror.ReasonOverloaded:
		return fmt.Errorf("%s%w", kverror.GreetingMarker, &kverror.ConnectError{Sentence: fmt.Sprintf("%s has %s", c.address, m[2])})
	case secure && conn.ConnectionState().NegotiatedProtocol == "":
		return fmt.Errorf("%s%w", kverror.HandshakeMarker, &kverror.ConnectError{Sentence: fmt.Sprintf("%s has TLS and does not serve gRPC: it may be another port of the process, or another program", c.address)})
	case !secure && len(first) > 0 && first[0] == alertRecord:
		return fmt.Errorf("%s%w", kverror.HandshakeMarker, &kverror.ConnectError{Sentence: fmt.Sprintf("%s wants TLS, and this process speaks plain text: it needs a certificate", c.address)})
	case len(first) > frameType && first[frameType] != settingsFrame:
		return fmt.Errorf("%s%w", kverror.GreetingMarker, &kverror.ConnectError{Sentence: fmt.Sprintf("%s does not speak gRPC: it may be the admin port of the process, or another program", c.address)})
	case err == nil:
		return nil
	case errors.As(err, &remote) && remote.Op == "remote error":
		return fmt.Errorf("%s%w", kverror.HandshakeMarker, c.security.tlsError(c.address, err))
	case kverror.IsHangUp(err) && !secure:
		return fmt.Errorf("%s%w", kverror.GreetingMarker, &kverror.ConnectError{Sentence: fmt.Sprintf("%s ended the connection without an answer: it may want TLS, be stopping, or be no process of Kvasir", c.address), Cause: err})
	case kverror.IsHangUp(err):
		return fmt.Errorf("%s%w", kverror.GreetingMarker, &kverror.ConnectError{Sentence: fmt.Sprintf("%s ended the connection without an answer: it may be stopping", c.address), Cause: err})
	case kverror.IsTimeout(err), errors.Is(err, net.ErrClosed):
		return fmt.Errorf("%s%w", kverror.GreetingMarker, &kverror.ConnectError{Sentence: kverror.Silence(c.address), Cause: err})
	}
	return nil
}

// plainServerConn is a connection to a server without TLS. It logs clients that try to use TLS.
type plainServerConn struct {
	net.Conn
	security *TLS
	begun    bool
}

// Read implements net.Conn.
func (c *plainServerConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if !c.begun && n > 0 {
		c.begun = true
		if p[0] == handshakeRecord {
			peer := c.RemoteAddr()
			c.security.refusals.logRefusal(c.security.logger, peer, fmt.Sprintf("%s speaks TLS, and this process has none: give both the same kind of `tls` settings", hostOf(peer)))
		}
	}
	return n, err
}

// Unread returns a connection as if its first bytes had not been read yet.
func Unread(conn net.Conn, first []byte) net.Conn { return &begunConn{conn, first} }

// begunConn is a connection whose first bytes have been read already.
type begunConn struct {
	net.Conn
	first []byte
}

// Read implements net.Conn.
func (c *begunConn) Read(p []byte) (int, error) {
	if len(c.first) == 0 {
		return c.Conn.Read(p)
	}
	n := copy(p, c.first)
	c.first = c.first[n:]
	return n, nil
}
