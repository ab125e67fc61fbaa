package secure_test

import (
	"context"
	"crypto/x509"
	"net"
	"net/url"
	"strings"
	"testing"

	"google.golang.org/grpc"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/kvasirdb/kvasir/internal/test/harness/pki"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// uri puts a URI into a certificate.
func uri(text string) func(*x509.Certificate) {
	u, err := url.Parse(text)
	if err != nil {
		panic(err)
	}
	return func(c *x509.Certificate) { c.URIs = append(c.URIs, u) }
}

// seen is a health service that notes who calls it.
type seen struct {
	healthv1.UnimplementedHealthServer
	peers  chan secure.Peer
	logins chan secure.Login
}

func (s seen) Check(ctx context.Context, _ *healthv1.HealthCheckRequest) (*healthv1.HealthCheckResponse, error) {
	s.logins <- secure.LoginOf(ctx)
	s.peers <- rpc.PeerOf(ctx)
	return &healthv1.HealthCheckResponse{}, nil
}

// serveSeen serves on loopback.
func serveSeen(t *testing.T, transport rpc.Transport) (string, seen) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := seen{peers: make(chan secure.Peer, 1), logins: make(chan secure.Login, 1)}
	srv := transport.NewServer()
	healthv1.RegisterHealthServer(srv, s)
	go srv.Serve(l)
	t.Cleanup(srv.Stop)
	return l.Addr().String(), s
}

// checkHealth makes a call over a connection of its own.
func checkHealth(t *testing.T, transport rpc.Transport, address string) error {
	t.Helper()
	transport.Dial = rpc.NetDialer
	cc, err := transport.NewConn(address)
	if err != nil {
		return err
	}
	defer cc.Close()
	_, err = healthv1.NewHealthClient(cc).Check(t.Context(), &healthv1.HealthCheckRequest{}, grpc.WaitForReady(false))
	return err
}

// A server tells processes from users by their certificates.
func TestPeers(t *testing.T) {
	all, processes := pki.NewAuthority(t, "all"), pki.NewAuthority(t, "processes")
	var log logText
	own := pki.Write(t, all.Issue(t, uri("spiffe://shop/node/node1")), all, processes)
	strict := pki.Write(t, processes.Issue(t), all)
	strict.PeerCA = pki.Write(t, processes.Issue(t), processes).CA
	byURI, bySigner := pki.Open(t, own, &log), pki.Open(t, strict, &log)
	for _, s := range []*secure.TLS{byURI, bySigner} {
		if why := s.NotAProcess(); why != "" {
			t.Errorf("a process is not one: %s", why)
		}
	}
	for _, tc := range []struct {
		name    string
		server  *secure.TLS
		shown   pki.Pair
		user    string
		process bool
	}{
		{"a node", byURI, all.Issue(t, uri("spiffe://shop/node/node2")), "node2", true},
		{"a node of another cluster", byURI, all.Issue(t, uri("spiffe://other/node/node2")), "spiffe://other/node/node2", false},
		{"a user", byURI, all.Issue(t, uri("spiffe://shop/client/alice"), named("ignored")), "alice", false},
		{"a user of another cluster", byURI, all.Issue(t, uri("spiffe://other/client/alice")), "spiffe://other/client/alice", false},
		{"a URI of another kind", byURI, all.Issue(t, uri("https://example.com/x")), "https://example.com/x", false},
		{"a common name", byURI, all.Issue(t, named("bob")), "bob", false},
		{"signed for processes", bySigner, processes.Issue(t, named("node3")), "node3", true},
		{"signed for all", bySigner, all.Issue(t, named("bob")), "bob", false},
		{"signed for all with the URI of a node", bySigner, all.Issue(t, uri("spiffe://shop/node/node2")), "spiffe://shop/node/node2", false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			address, got := serveSeen(t, rpc.Transport{Security: tc.server})
			client := pki.Open(t, pki.Write(t, tc.shown, all, processes), &log)
			if err := checkHealth(t, rpc.Transport{Security: client}, address); err != nil {
				t.Fatal(err)
			}
			if p := <-got.peers; p.Name != tc.user || p.Process != tc.process || !p.HasCertificate() || !p.Encrypted {
				t.Errorf("got %+v", p)
			}
		})
	}
	if why := pki.Open(t, pki.Write(t, all.Issue(t), all), &log).NotAProcess(); !strings.Contains(why, "spiffe://") {
		t.Errorf("a certificate without a URI: %q", why)
	}
}

// Clients without a certificate get in only once the cluster checks who may do what, and tokens and passwords never
// travel in plain text.
func TestLogins(t *testing.T) {
	authority := pki.NewAuthority(t, "authority")
	var log logText
	files := pki.Write(t, authority.Issue(t, uri("spiffe://shop/node/node1")), authority)
	server := pki.Open(t, files, &log)
	address, got := serveSeen(t, rpc.Transport{Security: server})
	security, err := secure.TLSFiles{CA: files.CA}.Open(log.logger())
	if err != nil {
		t.Fatal(err)
	}
	client := rpc.Transport{Security: security, Login: secure.Login{Token: "secret"}}
	if err := checkHealth(t, client, address); err == nil || !strings.Contains(err.Error(), "certificate") {
		t.Errorf("a client without a certificate: %v", err)
	}
	server.CheckAccess(topologyv1.AccessMode_ACCESS_MODE_WARN)
	for _, want := range []secure.Login{{Token: "secret"}, {User: "alice", Password: "a:b c"}} {
		client.Login = want
		if err := checkHealth(t, client, address); err != nil {
			t.Fatal(err)
		}
		if l, p := <-got.logins, <-got.peers; l != want || p.HasCertificate() || p.Name != "" || !p.Encrypted {
			t.Errorf("got %+v of %+v, want %+v", l, p, want)
		}
	}
	plain, _ := serveSeen(t, rpc.Transport{})
	if err := checkHealth(t, rpc.Transport{Login: client.Login}, plain); err == nil || !strings.Contains(err.Error(), "plain text") {
		t.Errorf("a password in plain text: %v", err)
	}
}

// Once access is on, processes connect only to processes, and only processes connect to the port of Raft. Their
// certificates must not have been revoked.
func TestProcessesStayAmongThemselves(t *testing.T) {
	authority := pki.NewAuthority(t, "authority")
	var log logText
	open := func(change ...func(*x509.Certificate)) *secure.TLS {
		return pki.Open(t, pki.Write(t, authority.Issue(t, change...), authority), &log)
	}
	process := open(uri("spiffe://shop/node/node1"))
	for _, tc := range []struct {
		name   string
		other  *secure.TLS
		off    bool // whether they connect while access is off
		always bool
	}{
		{"a process", open(uri("spiffe://shop/node/node2")), true, true},
		{"an old certificate", open(named("process")), true, false},
		{"a user", open(uri("spiffe://shop/client/alice")), false, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			talk := func() error {
				l, err := net.Listen("tcp", "127.0.0.1:0")
				if err != nil {
					t.Fatal(err)
				}
				defer l.Close()
				heard := make(chan error, 1)
				go func() {
					conn, err := l.Accept()
					if err != nil {
						heard <- err
						return
					}
					conn = process.Server(conn)
					defer conn.Close()
					_, err = conn.Read(make([]byte, 1))
					heard <- err
				}()
				raw, err := net.Dial("tcp", l.Addr().String())
				if err != nil {
					t.Fatal(err)
				}
				conn, err := tc.other.Client(t.Context(), raw, l.Addr().String())
				if err != nil {
					t.Fatal(err)
				}
				defer conn.Close()
				conn.Write([]byte{1})
				return <-heard
			}
			process.CheckAccess(topologyv1.AccessMode_ACCESS_MODE_UNSPECIFIED)
			if err := talk(); (err == nil) != tc.off {
				t.Errorf("while access is off: %v", err)
			}
			process.CheckAccess(topologyv1.AccessMode_ACCESS_MODE_ON)
			if err := talk(); (err == nil) != tc.always {
				t.Errorf("while access is on: %v", err)
			}
			address, _ := serveSeen(t, rpc.Transport{Security: tc.other})
			if err := checkHealth(t, rpc.Transport{Security: process}, address); (err == nil) != tc.always {
				t.Errorf("a connection to it: %v", err)
			}
			process.Refuse(func([32]byte) bool { return true })
			defer process.Refuse(nil)
			if err := talk(); err == nil || tc.always && !strings.Contains(err.Error(), "revoked") {
				t.Errorf("with a revoked certificate: %v", err)
			}
			if err := checkHealth(t, rpc.Transport{Security: process}, address); err == nil || tc.always && !strings.Contains(err.Error(), "revoked") {
				t.Errorf("a connection to one with a revoked certificate: %v", err)
			}
		})
	}
}
