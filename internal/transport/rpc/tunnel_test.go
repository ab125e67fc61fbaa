package rpc_test

import (
	"context"
	"crypto/x509"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/peer"

	"github.com/kvasirdb/kvasir/internal/test/harness/pki"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// inside is a network of containers, as DNS names, that a client outside reaches one of.
type inside struct {
	names map[string]string // where a name:port leads
	// endpoint is node1 as the client reaches it.
	endpoint string
	dialled  atomic.Int64 // connections within
}

func (i *inside) dial(ctx context.Context, address string) (net.Conn, error) {
	i.dialled.Add(1)
	if at, ok := i.names[address]; ok {
		address = at
	}
	return rpc.NetDialer(ctx, address)
}

// outside dials as the client does: no name resolves.
func outside(ctx context.Context, address string) (net.Conn, error) {
	if host, _, _ := net.SplitHostPort(address); net.ParseIP(host) == nil {
		return nil, &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
	}
	return rpc.NetDialer(ctx, address)
}

// newInside has node1 lead to node2, which is of a cluster and shows a certificate of its own.
func newInside(t *testing.T, node1, node2 *secure.TLS, cluster string) *inside {
	t.Helper()
	i := &inside{names: map[string]string{}}
	serve := func(transport rpc.Transport, register func(*grpc.Server)) string {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		srv := transport.NewServer()
		register(srv)
		go srv.Serve(l)
		t.Cleanup(srv.Stop)
		return l.Addr().String()
	}
	i.names["node2:7400"] = serve(rpc.Transport{Security: node2, Cluster: func() string { return cluster }}, func(s *grpc.Server) {
		healthv1.RegisterHealthServer(s, health.NewServer())
	})
	i.endpoint = serve(rpc.Transport{Security: node1}, func(s *grpc.Server) {
		adminv1.RegisterTunnelServiceServer(s, rpc.NewTunnel(i.dial, func(address string) (string, error) {
			if address == "node3:7400" {
				return "", kverror.Errorf(codes.Unavailable, kverror.ReasonNoWay, "node node3 does not answer node node1")
			}
			return address, nil
		}))
	})
	return i
}

// A client reaches a process whose address only means something inside, and TLS is between the two.
func TestTunnel(t *testing.T) {
	authority := pki.NewAuthority(t, "authority")
	certificate := func(name string, hosts ...string) secure.TLSFiles {
		return pki.Write(t, authority.Issue(t, func(c *x509.Certificate) { c.Subject.CommonName, c.DNSNames = name, hosts }), authority)
	}
	client := pki.Open(t, certificate("client"), io.Discard)
	for _, tc := range []struct {
		name                   string
		node1, node2           secure.TLSFiles
		client                 *secure.TLS
		want, certificate, why string
	}{
		{name: "plain text", want: "node2:7400"},
		{name: "TLS", node1: certificate("node1"), node2: certificate("node2", "node2"), client: client, want: "node2:7400", certificate: "node2"},
		{name: "a certificate for another host", node1: certificate("node1"), node2: certificate("node2", "elsewhere"), client: client, want: "node2:7400", why: "node2:7400 shows a certificate that is not for node2 but for elsewhere"},
		{name: "nobody reaches it", want: "node3:7400", why: "node node3 does not answer node node1"},
		{name: "nobody listens", want: "127.0.0.1:1", why: "127.0.0.1:1 refuses connections"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			open := func(f secure.TLSFiles) *secure.TLS {
				if f == (secure.TLSFiles{}) {
					return nil
				}
				return pki.Open(t, f, io.Discard)
			}
			net := newInside(t, open(tc.node1), open(tc.node2), "")
			ways := rpc.Transport{Dial: outside, Security: tc.client}.Through([]string{net.endpoint})
			cc, err := ways.Transport().NewConn(tc.want)
			if err != nil {
				t.Fatal(err)
			}
			defer cc.Close()
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			var server peer.Peer
			_, err = healthv1.NewHealthClient(cc).Check(ctx, &healthv1.HealthCheckRequest{}, grpc.Peer(&server))
			if tc.why != "" {
				if err == nil || !strings.Contains(kverror.AsError(err).Message, tc.why) {
					t.Fatalf("got %v, want %q", err, tc.why)
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			if tc.certificate != "" {
				shown := server.AuthInfo.(credentials.TLSInfo).State.PeerCertificates[0]
				if shown.Subject.CommonName != tc.certificate {
					t.Errorf("the client sees the certificate of %s, want that of %s", shown.Subject, tc.certificate)
				}
			}
			// Large messages pass whole.
			big := strings.Repeat("x", 5<<20)
			_, err = healthv1.NewHealthClient(cc).Check(t.Context(), &healthv1.HealthCheckRequest{Service: big})
			if kverror.AsError(err).Code != codes.NotFound {
				t.Errorf("a large request: %v, want that there is no such service", err)
			}
		})
	}
}

// Where a process of another cluster has the address here, nothing is asked of it, and the right one
// is reached through the endpoint.
func TestTunnelPastAnotherCluster(t *testing.T) {
	right := newInside(t, nil, nil, "right")
	wrong := newInside(t, nil, nil, "wrong")
	address := wrong.names["node2:7400"]
	right.names[address] = right.names["node2:7400"]
	ways := rpc.Transport{Dial: outside}.Through([]string{right.endpoint})
	ask := func() error {
		cc, err := ways.Transport().NewConn(address)
		if err != nil {
			t.Fatal(err)
		}
		defer cc.Close()
		_, err = healthv1.NewHealthClient(cc).Check(rpc.MeantFor(t.Context(), "right"), &healthv1.HealthCheckRequest{})
		return err
	}
	err := ask()
	if kverror.AsError(err).Reason != kverror.ReasonWrongPeer || !ways.IsWrongCluster(address, err) {
		t.Fatalf("the other cluster's process says %v, want that it is of another cluster", err)
	}
	if err := ask(); err != nil {
		t.Errorf("through the endpoint: %v", err)
	}
}

// An address that leads somewhere is dialled and nobody else is troubled.
func TestTunnelIsTheLastResort(t *testing.T) {
	net := newInside(t, nil, nil, "")
	cc, err := rpc.Transport{Dial: outside}.Through([]string{net.endpoint}).Transport().NewConn(net.names["node2:7400"])
	if err != nil {
		t.Fatal(err)
	}
	defer cc.Close()
	if _, err := healthv1.NewHealthClient(cc).Check(t.Context(), &healthv1.HealthCheckRequest{}); err != nil {
		t.Fatal(err)
	}
	if n := net.dialled.Load(); n != 0 {
		t.Errorf("the endpoint has made %d connections, want none", n)
	}
}

// A tunnel ends with either end, and so does what it took.
func TestTunnelEnds(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	i := newInside(t, nil, nil, "")
	i.names["raw:1"] = l.Addr().String()
	dial := rpc.Transport{Dial: outside}.Through([]string{i.endpoint}).Transport().Dial
	ctx, cancel := context.WithCancel(t.Context())
	near, err := dial(ctx, "raw:1")
	if err != nil {
		t.Fatal(err)
	}
	cancel() // that was for dialling
	far, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	exchange := func(from, to net.Conn, text string) {
		t.Helper()
		if _, err := from.Write([]byte(text)); err != nil {
			t.Fatal(err)
		}
		got := make([]byte, len(text))
		if n, err := to.Read(got); err != nil || string(got[:n]) != text {
			t.Fatalf("got %q, %v", got[:n], err)
		}
	}
	exchange(near, far, "there")
	exchange(far, near, "and back")
	near.Close()
	if _, err := far.Read(make([]byte, 1)); err == nil {
		t.Error("the client has gone, and the process's connection goes on")
	}
	if near, err = dial(t.Context(), "raw:1"); err != nil {
		t.Fatal(err)
	}
	defer near.Close()
	if far, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	far.Write([]byte("last words"))
	far.Close()
	if got := make([]byte, 100); true {
		n, _ := near.Read(got)
		if _, err := near.Read(got[n:]); err == nil || string(got[:n]) != "last words" {
			t.Errorf("got %q and then %v, want the last words and the end", got[:n], err)
		}
	}
}

// A node leads only so many clients on; the next one waits for a while.
func TestTunnelsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := rpc.NewTunnel(nil, nil)
		leave := make([]func(), rpc.MaxTunnels)
		for i := range leave {
			var err error
			if leave[i], err = s.Enter(t.Context()); err != nil {
				t.Fatalf("client %d: %v", i, err)
			}
		}
		began := time.Now()
		if _, err := s.Enter(t.Context()); kverror.AsError(err).Reason != kverror.ReasonOverloaded || time.Since(began) > time.Minute {
			t.Errorf("one more: %v after %s", err, time.Since(began))
		}
		time.AfterFunc(time.Second, leave[0])
		if _, err := s.Enter(t.Context()); err != nil {
			t.Errorf("one more, with room after a second: %v", err)
		}
	})
}
