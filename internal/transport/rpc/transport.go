// Package rpc is gRPC with batching, multiplexing and backpressure. It provides servers and connections with a common codec
// and TLS, and links, which send many small calls to one peer in batches over one stream. The packages that use it define
// what the calls mean. See DESIGN.md.
package rpc

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strconv"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"

	"github.com/kvasirdb/kvasir/internal/sys/background"
	"github.com/kvasirdb/kvasir/internal/transport/budget"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/port"
	"github.com/kvasirdb/kvasir/internal/transport/resolver"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// maxMessageBytes bounds one message. The largest batch fits, with its headers.
const maxMessageBytes = 48 << 20

// Windows of flow control. With the defaults of 64 KiB a link would often wait for the peer to open the
// window.
const (
	streamWindow = 4 << 20
	connWindow   = 16 << 20
	ioBuffer     = 64 << 10
)

// serverReadBuffer is small because each of thousands of clients keeps one for as long as it is connected. Larger messages bypass it.
const serverReadBuffer = 8 << 10

// Dialer opens connections. It gives up by itself when a host does not answer, since ctx may last much longer: only the
// Dialer knows how much of the time the lookup of a name has taken. Simulations replace it.
type Dialer func(ctx context.Context, address string) (net.Conn, error)

// NetDialer dials TCP. It gives up 2 s after the name was looked up.
func NetDialer(ctx context.Context, address string) (net.Conn, error) {
	return resolver.Dial(ctx, address)
}

const (
	// defaultHandshakeTimeout is how long a server may be silent in each step of opening a connection. A step takes one round trip,
	// so this is the longest round trip with which clients can connect.
	defaultHandshakeTimeout = 2 * time.Second
	// openingTimeout bounds all steps together, with the lookup of the name.
	openingTimeout = 30 * time.Second
	// ackTimeout is how long a client may take to acknowledge a ping, or other bytes.
	ackTimeout = 10 * time.Second
)

// DecodeKey decodes the key for gossip: 16, 24 or 32 bytes in base64. The result for an empty text is nil.
func DecodeKey(text string) ([]byte, error) {
	key, err := base64.StdEncoding.DecodeString(text)
	if err != nil {
		return nil, fmt.Errorf("is not base64: %w", err)
	}
	if n := len(key); n != 0 && n != 16 && n != 24 && n != 32 {
		return nil, fmt.Errorf("has %d bytes: want 16, 24 or 32", n)
	}
	if len(key) == 0 {
		return nil, nil
	}
	return key, nil
}

// CheckAddress returns an error unless address is host:port with a port from 1 to 65535. With reachable the
// host must be one that others can connect to, not a wildcard such as 0.0.0.0.
func CheckAddress(address string, reachable bool) error {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return fmt.Errorf("%q is not host:port, such as 10.0.0.11:7400", address)
	}
	if n, err := strconv.Atoi(port); err != nil || n < 1 || n > 65535 {
		return fmt.Errorf("%q: want a port of 1 to 65535", address)
	}
	if ip := net.ParseIP(host); reachable && (host == "" || ip != nil && ip.IsUnspecified()) {
		return fmt.Errorf("%q is not an address that others can reach: name a host", address)
	}
	return nil
}

// Listen listens on TCP.
func Listen(address string) (net.Listener, error) {
	l, err := net.Listen("tcp", address)
	if errors.Is(err, syscall.EADDRINUSE) {
		return nil, fmt.Errorf("address %s is in use: stop the process that listens there, or choose another port", address)
	}
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", address, err)
	}
	return l, nil
}

// Transport makes connections to other processes, and servers for them.
type Transport struct {
	// Dial opens connections: NetDialer, except in simulations.
	Dial Dialer
	// HandshakeTimeout is how long a server may be silent in each step of opening a connection: the TLS handshake, and the greeting.
	// Default 2 s.
	HandshakeTimeout time.Duration
	// Security secures connections. Nil means plain text.
	Security *secure.TLS
	// Logger logs the clients whose connections a server closes. May be nil.
	Logger *slog.Logger
	// Ports are those of the process, whose servers accept connections with it. May be nil.
	Ports *port.Set
	// Budget is the memory for the requests of clients, which all servers of a process share. Nil means one of the usual size for each server.
	Budget *budget.Budget
	// LargeCalls counts the large values that servers are receiving. Copying one keeps a thread busy for many
	// milliseconds, so the process should use more threads meanwhile. May be nil.
	LargeCalls *background.Tasks
	// Cluster returns the cluster that a server belongs to, or "" while that is not known. The server refuses
	// calls that are meant for another cluster: see MeantFor. May be nil.
	Cluster func() string
	// Login is shown to servers with each call. It needs TLS.
	Login secure.Login
	// Identify says who is at the other end of a connection without TLS that a server has accepted: the name, and whether
	// that is a node or an orchestrator. Only simulations have it. Nil means that nobody is known.
	Identify func(net.Conn) (name string, process bool)
}

// NotAProcess returns why other processes take this one for a user, or "".
func (t Transport) NotAProcess() string {
	if t.Identify != nil {
		return ""
	}
	return cmp.Or(t.Security, &secure.TLS{}).NotAProcess()
}

// AccessStatus returns what this process knows about checking who may do what.
func (t Transport) AccessStatus() *adminv1.AccessStatus {
	s := cmp.Or(t.Security, &secure.TLS{})
	status := &adminv1.AccessStatus{NotAProcess: t.NotAProcess(), PlainText: s.Exposed(), Cluster: s.Cluster()}
	if at, ofAuthority, soon := s.Expiring(time.Now()); soon {
		status.ExpiresMs, status.AuthorityExpires = uint64(at.UnixMilli()), ofAuthority
	}
	return status
}

// MeantFor returns a context for calls to a cluster. Processes of other clusters refuse such calls. With ""
// any cluster will do.
func MeantFor(ctx context.Context, cluster string) context.Context {
	if cluster == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, MDCluster, cluster)
}

// checkMeant returns an error if a call is meant for another cluster.
func (t Transport) checkMeant(ctx context.Context) error {
	meant := metadata.ValueFromIncomingContext(ctx, MDCluster)
	if len(meant) == 0 || t.Cluster == nil {
		return nil
	}
	if own := t.Cluster(); own != "" && meant[0] != own {
		return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonWrongPeer, "this process is of cluster %s, and the call is meant for cluster %s", own, meant[0])
	}
	return nil
}

// credentials returns the credentials for connections to an address, or of a server.
func (t Transport) credentials(address string) credentials.TransportCredentials {
	return cmp.Or(t.Security, &secure.TLS{}).Credentials(address, cmp.Or(t.HandshakeTimeout, defaultHandshakeTimeout))
}

// NewServer returns a gRPC server with Kvasir's codec, limits and mapping of errors. Interceptors in more get the calls
// that the server accepts.
func (t Transport) NewServer(more ...grpc.ServerOption) *grpc.Server {
	opts := []grpc.ServerOption{
		grpc.ForceServerCodecV2(codec{}),
		grpc.MaxRecvMsgSize(maxMessageBytes),
		grpc.MaxSendMsgSize(maxMessageBytes),
		grpc.InitialWindowSize(streamWindow),
		grpc.InitialConnWindowSize(connWindow),
		grpc.ReadBufferSize(serverReadBuffer),
		grpc.WriteBufferSize(ioBuffer),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 30 * time.Second, Timeout: ackTimeout}),
		// What handlers use is closed when the server has stopped, so Stop must wait for them.
		grpc.WaitForHandlers(true),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true}),
		grpc.UnaryInterceptor(func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
			if err := t.checkMeant(ctx); err != nil {
				return nil, err
			}
			resp, err := next(ctx, req)
			if err != nil {
				return nil, kverror.AsError(err)
			}
			return resp, nil
		}),
		grpc.StreamInterceptor(func(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) error {
			if err := t.checkMeant(ss.Context()); err != nil {
				return err
			}
			if err := next(srv, ss); err != nil {
				return kverror.AsError(err)
			}
			return nil
		}),
	}
	opts = append(opts, t.newCallers().options(t.credentials(""))...)
	return grpc.NewServer(append(opts, more...)...)
}

// NewConn returns a connection to an address, which is made when it is first used. Calls wait while an
// attempt to connect is under way, and fail with it. Between two attempts they fail at once. The options in more take precedence.
func (t Transport) NewConn(address string, more ...grpc.DialOption) (*grpc.ClientConn, error) {
	if t.Login != (secure.Login{}) {
		if !cmp.Or(t.Security, &secure.TLS{}).Encrypts() {
			return nil, kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "%s would get the token or password in plain text: use TLS, with at least the cluster's certificate authority (CA)", address)
		}
		more = append(more, grpc.WithPerRPCCredentials(t.Login))
	}
	cc, err := grpc.NewClient("passthrough:///"+address, append([]grpc.DialOption{
		grpc.WithTransportCredentials(t.credentials(address)),
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			conn, err := t.Dial(ctx, address)
			return conn, kverror.DialError(address, err)
		}),
		grpc.WithDefaultCallOptions(
			grpc.ForceCodecV2(codec{}),
			grpc.MaxCallRecvMsgSize(maxMessageBytes),
			grpc.MaxCallSendMsgSize(maxMessageBytes),
		),
		grpc.WithInitialWindowSize(streamWindow),
		grpc.WithInitialConnWindowSize(connWindow),
		grpc.WithReadBufferSize(ioBuffer),
		grpc.WithWriteBufferSize(ioBuffer),
		grpc.WithIdleTimeout(0),
		grpc.WithDisableServiceConfig(),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 2, Jitter: 0.2, MaxDelay: time.Second},
			MinConnectTimeout: openingTimeout,
		}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second, PermitWithoutStream: true}),
	}, more...)...)
	if err != nil {
		return nil, fmt.Errorf("connection to %s: %w", address, err)
	}
	return cc, nil
}
