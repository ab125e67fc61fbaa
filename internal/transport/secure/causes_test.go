package secure_test

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/test/harness/pki"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// Whatever is wrong with the certificates of two sides, the one that dials is told what, and
// the server's log names the peer and the cause.
func TestRefusedHandshakesAreExplained(t *testing.T) {
	authority, other := pki.NewAuthority(t, "authority"), pki.NewAuthority(t, "other")
	good := authority.Issue(t)
	expired := authority.Issue(t, func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) })
	early := authority.Issue(t, func(c *x509.Certificate) { c.NotBefore = time.Now().Add(time.Hour) })
	named := authority.Issue(t, func(c *x509.Certificate) { c.IPAddresses, c.DNSNames = nil, []string{"node1.example"} })
	only := func(u x509.ExtKeyUsage) pki.Pair {
		return authority.Issue(t, func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{u} })
	}
	files := func(p pki.Pair, trusted *pki.Authority) secure.TLSFiles { return pki.Write(t, p, trusted) }
	plain := secure.TLSFiles{}
	for _, tc := range []struct {
		name           string
		client, server secure.TLSFiles
		told, logged   string
	}{
		{"the server's has expired", files(good, authority), files(expired, authority), "shows a certificate that expired on", "refuses the certificate of this process: the TLS certificate"},
		{"the client's has expired", files(expired, authority), files(good, authority), "refuses the certificate of this process: the TLS certificate", "shows a certificate that expired on"},
		{"the server's is not valid yet", files(good, authority), files(early, authority), "shows a certificate that is not valid before", "is not valid before"},
		{"the client's is not valid yet", files(early, authority), files(good, authority), "is not valid before", "shows a certificate that is not valid before"},
		{"the server's is for another name", files(good, authority), files(named, authority), "shows a certificate that is not for 127.0.0.1 but for node1.example", "is not for 127.0.0.1"},
		{"the server's is for clients", files(good, authority), files(only(x509.ExtKeyUsageClientAuth), authority), "wrong extended key usage", "issue one whose extended key usage has serverAuth"},
		{"the client's is for servers", files(only(x509.ExtKeyUsageServerAuth), authority), files(good, authority), "issue one whose extended key usage has clientAuth", "wrong extended key usage"},
		{"the server's authority is another", files(good, authority), files(other.Issue(t), other), "does not trust, CN=other: add that CA to", "refuses the certificate"},
		{"the client's authority is another", files(other.Issue(t), authority), files(good, authority), "refuses the certificate", "does not trust, CN=other: add that CA to"},
		{"the client has none", plain, files(good, authority), "wants TLS, and this process speaks plain text", "speaks plain text, and this process TLS"},
		{"the server has none", files(good, authority), plain, "speaks plain text, and this process TLS", "speaks TLS, and this process has none"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var log, quiet logText
			address := serveHealth(t, rpc.Transport{Security: pki.Open(t, tc.server, &log)})
			client, err := tc.client.Open(quiet.logger())
			if err != nil {
				t.Fatal(err)
			}
			_, err = greet(t, client, address)
			e := kverror.AsError(err)
			if e == nil || e.Code != codes.Unavailable || !e.Handshake || !strings.HasPrefix(e.Message, address+" ") || !strings.Contains(e.Message, tc.told) {
				t.Errorf("the client is told %+v, want %s and %q", e, address, tc.told)
			}
			eventually(t, "no refused connection in the log", func() bool { return log.count("refused a connection") > 0 })
			if log.count("refused a connection") != 1 || log.count("peer=127.0.0.1:") != 1 || log.count(tc.logged) == 0 {
				t.Errorf("want one line with the peer's address and %q:\n%s", tc.logged, &log.text)
			}
		})
	}
}

// A client that brings a configuration of its own is told, too.
func TestNoCertificateIsExplained(t *testing.T) {
	authority := pki.NewAuthority(t, "authority")
	var log logText
	address := serveHealth(t, rpc.Transport{Security: pki.Open(t, pki.Write(t, authority.Issue(t), authority), &log)})
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority.PEM)
	_, err := greet(t, secure.FixedTLS(&tls.Config{RootCAs: roots}), address)
	if e := kverror.AsError(err); e == nil || !strings.Contains(e.Message, "wants a certificate, and this process has none") {
		t.Errorf("%v", err)
	}
	eventually(t, "the log is silent", func() bool { return log.count("127.0.0.1 shows no certificate") == 1 })
}

// Addresses where nobody answers say how.
func TestNoConnectionIsExplained(t *testing.T) {
	closing, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer closing.Close()
	go func() {
		for {
			c, err := closing.Accept()
			if err != nil {
				return
			}
			c.Close()
		}
	}()
	web := httptest.NewServer(http.NotFoundHandler())
	defer web.Close()
	for address, want := range map[string]string{
		web.Listener.Addr().String(): "does not speak gRPC",
		"127.0.0.1:1":                "refuses connections because no process listens there",
		closing.Addr().String():      "ended the connection without an answer",
		"nowhere.invalid:7400":       "",
	} {
		_, err := greet(t, nil, address)
		if e := kverror.AsError(err); e == nil || e.Handshake || !strings.HasPrefix(e.Message, address+" ") || !strings.Contains(e.Message, want) {
			t.Errorf("%s: %v, want %q", address, err, want)
		}
	}
}

// What only looks whether somebody listens leaves no line, and what is refused again and again
// one a minute.
func TestRefusalsDoNotFloodTheLog(t *testing.T) {
	authority := pki.NewAuthority(t, "authority")
	synctest.Test(t, func(t *testing.T) {
		var log logText
		s := pki.Open(t, pki.Write(t, authority.Issue(t), authority), &log)
		meet := func(say string) {
			client, server := net.Pipe()
			done := make(chan struct{})
			go func() {
				defer close(done)
				defer server.Close()
				if _, err := s.Server(server).Read(make([]byte, 1)); err == nil {
					t.Error("no handshake, and something to read")
				}
			}()
			if _, err := client.Write([]byte(say)); err != nil {
				t.Error(err)
			}
			client.SetReadDeadline(time.Now().Add(time.Second))
			client.Read(make([]byte, 10))
			client.Close()
			<-done
		}
		for range 100 {
			meet("")
		}
		if log.count("refused") != 0 {
			t.Fatalf("mere looks are told:\n%s", &log.text)
		}
		for range 100 {
			meet("GET / HTTP/1.1\r\n\r\n")
		}
		if log.count("refused") != 1 {
			t.Fatalf("want one line:\n%s", &log.text)
		}
		time.Sleep(time.Minute)
		meet("GET / HTTP/1.1\r\n\r\n")
		if log.count("refused") != 2 || log.count("repeated=99") != 1 {
			t.Fatalf("want a second line that counts 99 more:\n%s", &log.text)
		}
	})
}
