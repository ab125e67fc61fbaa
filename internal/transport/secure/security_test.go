package secure_test

import (
	"context"
	"crypto/x509"
	"fmt"
	"log/slog"
	"math"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/peer"

	"github.com/kvasirdb/kvasir/internal/test/harness/pki"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// logText is what a logger wrote.
type logText struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *logText) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *logText) count(part string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text.String(), part)
}

func (l *logText) logger() *slog.Logger { return slog.New(slog.NewTextHandler(l, nil)) }

// serveHealth serves on loopback and returns the address.
func serveHealth(t *testing.T, transport rpc.Transport) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	srv := transport.NewServer()
	healthv1.RegisterHealthServer(srv, health.NewServer())
	go srv.Serve(l)
	t.Cleanup(srv.Stop)
	return l.Addr().String()
}

// greet makes a call over a new connection and returns the certificate that the server shows.
func greet(t *testing.T, s *secure.TLS, address string) (*x509.Certificate, error) {
	t.Helper()
	cc, err := rpc.Transport{Dial: rpc.NetDialer, Security: s}.NewConn(address)
	if err != nil {
		t.Fatal(err)
	}
	defer cc.Close()
	return greetOn(t, cc)
}

func greetOn(t *testing.T, cc *grpc.ClientConn) (*x509.Certificate, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	var server peer.Peer
	if _, err := healthv1.NewHealthClient(cc).Check(ctx, &healthv1.HealthCheckRequest{}, grpc.Peer(&server)); err != nil {
		return nil, err
	}
	info, ok := server.AuthInfo.(credentials.TLSInfo)
	if !ok {
		return nil, nil
	}
	return info.State.PeerCertificates[0], nil
}

// named makes certificates of one name, to tell them apart.
func named(name string) func(*x509.Certificate) {
	return func(c *x509.Certificate) { c.Subject.CommonName = name }
}

// eventually asks again until done says so, which must happen in time.
func eventually(t *testing.T, what string, done func() bool) {
	t.Helper()
	for end := time.Now().Add(20 * time.Second); !done(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("in 20 s: %s", what)
		}
	}
}

// Renewed files are used for new connections however they were replaced, and connections
// that exist go on.
func TestCertificatesAreRenewed(t *testing.T) {
	authority := pki.NewAuthority(t, "authority")
	for name, replace := range map[string]func(t *testing.T, files secure.TLSFiles, p pki.Pair){
		"renamed": func(t *testing.T, files secure.TLSFiles, p pki.Pair) { pki.Replace(t, files, p, authority) },
		"written in place": func(t *testing.T, files secure.TLSFiles, p pki.Pair) {
			for path, content := range map[string][]byte{files.Cert: p.Cert, files.Key: p.Key} {
				if err := os.WriteFile(path, content, 0o600); err != nil {
					t.Fatal(err)
				}
			}
		},
		// As Kubernetes does: the files are links into a directory that is itself a link.
		"directory swapped": func(t *testing.T, files secure.TLSFiles, p pki.Pair) {
			mounted := filepath.Dir(files.Cert)
			next := pki.Write(t, p, authority)
			link := filepath.Join(mounted, "..data_tmp")
			if err := os.Symlink(filepath.Dir(next.Cert), link); err != nil {
				t.Fatal(err)
			}
			if err := os.Rename(link, filepath.Join(mounted, "..data")); err != nil {
				t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			files := pki.Write(t, authority.Issue(t, named("first")), authority)
			if name == "directory swapped" {
				files = mount(t, files)
			}
			var log logText
			s := pki.Open(t, files, &log)
			address := serveHealth(t, rpc.Transport{Security: s})
			cc, err := rpc.Transport{Dial: rpc.NetDialer, Security: s}.NewConn(address)
			if err != nil {
				t.Fatal(err)
			}
			defer cc.Close()
			if c, err := greetOn(t, cc); err != nil || c.Subject.CommonName != "first" {
				t.Fatalf("%v, %v", c, err)
			}
			replace(t, files, authority.Issue(t, named("second")))
			eventually(t, "the renewed certificate is not shown", func() bool {
				c, err := greet(t, s, address)
				if err != nil {
					t.Fatal(err)
				}
				return c.Subject.CommonName == "second"
			})
			if c, err := greetOn(t, cc); err != nil || c.Subject.CommonName != "first" {
				t.Errorf("the connection that there was: %v, %v", c, err)
			}
		})
	}
}

// mount gives files as Kubernetes mounts them.
func mount(t *testing.T, files secure.TLSFiles) secure.TLSFiles {
	t.Helper()
	dir := t.TempDir()
	if err := os.Symlink(filepath.Dir(files.Cert), filepath.Join(dir, "..data")); err != nil {
		t.Fatal(err)
	}
	for _, path := range []*string{&files.Cert, &files.Key, &files.CA} {
		name := filepath.Base(*path)
		*path = filepath.Join(dir, name)
		if err := os.Symlink(filepath.Join("..data", name), *path); err != nil {
			t.Fatal(err)
		}
	}
	return files
}

// An authority is replaced by adding the new one, renewing certificates and removing the
// old one, and everybody reaches everybody all the while.
func TestAuthorityIsReplaced(t *testing.T) {
	old, new := pki.NewAuthority(t, "old"), pki.NewAuthority(t, "new")
	first := old.Issue(t)
	fileOf := []secure.TLSFiles{pki.Write(t, first, old), pki.Write(t, first, old)}
	var log logText
	processes := []*secure.TLS{pki.Open(t, fileOf[0], &log), pki.Open(t, fileOf[1], &log)}
	addresses := []string{serveHealth(t, rpc.Transport{Security: processes[0]}), serveHealth(t, rpc.Transport{Security: processes[1]})}
	for i, step := range []struct {
		pair    pki.Pair
		trusted []*pki.Authority
	}{
		{first, []*pki.Authority{old, new}},
		{new.Issue(t), []*pki.Authority{old, new}},
		{new.Issue(t), []*pki.Authority{new}},
	} {
		for p, files := range fileOf {
			pki.Replace(t, files, step.pair, step.trusted...)
			processes[p].LookAgain()
			for from := range processes {
				for to := range processes {
					if _, err := greet(t, processes[from], addresses[to]); err != nil {
						t.Fatalf("step %d: from %d to %d: %v", i, from, to, err)
					}
				}
			}
		}
	}
	if n := log.count("are in use"); n != 6 {
		t.Errorf("files were taken up %d times, want 6:\n%s", n, &log.text)
	}
	stranger := pki.Open(t, pki.Write(t, first, old, new), &log)
	if _, err := greet(t, stranger, addresses[0]); err == nil {
		t.Error("a certificate of the authority that was removed gets in")
	}
}

// A process can start at the moment at which its certificate has been replaced and the key has not.
func TestStartWhileFilesAreReplaced(t *testing.T) { synctest.Test(t, startWhileFilesAreReplaced) }

func startWhileFilesAreReplaced(t *testing.T) {
	authority := pki.NewAuthority(t, "authority")
	files, next := pki.Write(t, authority.Issue(t), authority), pki.Write(t, authority.Issue(t), authority)
	if err := os.Rename(next.Cert, files.Cert); err != nil {
		t.Fatal(err)
	}
	time.AfterFunc(20*time.Millisecond, func() {
		if err := os.Rename(next.Key, files.Key); err != nil {
			t.Error(err)
		}
	})
	if _, err := files.Open(slog.New(slog.DiscardHandler)); err != nil {
		t.Error(err)
	}
}

// Files that cannot be used, for a moment or for good, leave the last good ones in use; the
// log says so once.
func TestBadRenewalKeepsTheCertificate(t *testing.T) {
	authority, other := pki.NewAuthority(t, "authority"), pki.NewAuthority(t, "other")
	next := authority.Issue(t, named("second"))
	for name, tc := range map[string]struct {
		spoil func(files secure.TLSFiles) error
		want  string
	}{
		"only the key":   {func(f secure.TLSFiles) error { return os.WriteFile(f.Key, next.Key, 0o600) }, "does not go with"},
		"an empty file":  {func(f secure.TLSFiles) error { return os.Truncate(f.Cert, 0) }, "is empty"},
		"no file":        {func(f secure.TLSFiles) error { return os.Remove(f.CA) }, "cannot read the TLS certificate authority (CA)"},
		"half a file":    {func(f secure.TLSFiles) error { return os.Truncate(f.CA, 100) }, "holds no certificate"},
		"no authority's": {func(f secure.TLSFiles) error { return os.WriteFile(f.CA, other.PEM, 0o600) }, "not signed by a valid certificate authority (CA)"},
		"an expired one": {func(f secure.TLSFiles) error {
			expired := authority.Issue(t, func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) })
			pki.Replace(t, f, expired, authority)
			return nil
		}, "expired on"},
	} {
		t.Run(name, func(t *testing.T) {
			files := pki.Write(t, authority.Issue(t, named("first")), authority)
			var log logText
			s := pki.Open(t, files, &log)
			address := serveHealth(t, rpc.Transport{Security: s})
			shows := func(want string) {
				t.Helper()
				s.LookAgain()
				if c, err := greet(t, s, address); err != nil || c.Subject.CommonName != want {
					t.Fatalf("%v, %v; want the %s certificate", c, err, want)
				}
			}
			if err := tc.spoil(files); err != nil {
				t.Fatal(err)
			}
			shows("first")
			shows("first")
			if log.count(tc.want) != 1 || log.count("level=WARN") != 1 {
				t.Errorf("want one warning, with %q:\n%s", tc.want, &log.text)
			}
			pki.Replace(t, files, next, authority)
			shows("second")
		})
	}
}

func TestTLSFiles(t *testing.T) {
	var log logText
	if _, err := (secure.TLSFiles{}).Open(log.logger()); err != nil {
		t.Errorf("no files: %v", err)
	}
	if _, err := (secure.TLSFiles{Cert: "x"}).Open(log.logger()); err == nil {
		t.Error("a certificate without a key passed")
	}
	if _, err := (secure.TLSFiles{Cert: "nowhere.crt", Key: "nowhere.key", CA: "nowhere.ca"}).Open(log.logger()); err == nil || !strings.Contains(err.Error(), "nowhere.crt") {
		t.Errorf("error = %v, want one that names the file", err)
	}
}

// What others would refuse is told before it is used.
func TestVerifyTLSFiles(t *testing.T) {
	authority, other := pki.NewAuthority(t, "authority"), pki.NewAuthority(t, "other")
	old := pki.NewAuthority(t, "old", func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) })
	mixed := authority.Issue(t)
	mixed.Key = authority.Issue(t).Key
	usage := func(u ...x509.ExtKeyUsage) func(*x509.Certificate) {
		return func(c *x509.Certificate) { c.ExtKeyUsage = u }
	}
	for _, tc := range []struct {
		name    string
		pair    pki.Pair
		trusted *pki.Authority
		address string
		want    string // "" where nothing is wrong
	}{
		{"a good one", authority.Issue(t), authority, "127.0.0.1:7400", ""},
		{"expired", authority.Issue(t, func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) }), authority, "127.0.0.1:7400", "expired on"},
		{"not yet valid", authority.Issue(t, func(c *x509.Certificate) { c.NotBefore = time.Now().Add(time.Hour) }), authority, "127.0.0.1:7400", "is not valid before"},
		{"another key", mixed, authority, "127.0.0.1:7400", "does not go with the certificate"},
		{"another authority", authority.Issue(t), other, "127.0.0.1:7400", "not signed by a valid certificate authority (CA)"},
		{"an expired authority", old.Issue(t), old, "127.0.0.1:7400", "not signed by a valid certificate authority (CA)"},
		{"for servers only", authority.Issue(t, usage(x509.ExtKeyUsageServerAuth)), authority, "127.0.0.1:7400", "clientAuth"},
		{"for clients only", authority.Issue(t, usage(x509.ExtKeyUsageClientAuth)), authority, "127.0.0.1:7400", "serverAuth"},
		{"a client's own", authority.Issue(t, usage(x509.ExtKeyUsageClientAuth)), authority, "", ""},
		{"another address", authority.Issue(t), authority, "10.0.0.1:7400", "is not for 10.0.0.1, where others reach this process, but for 127.0.0.1"},
		{"a name", authority.Issue(t), authority, "node1.example:7400", "is not for node1.example"},
	} {
		var addresses []string
		if tc.address != "" {
			addresses = append(addresses, tc.address)
		}
		err := pki.Write(t, tc.pair, tc.trusted).Verify(addresses...)
		if got := fmt.Sprint(err); (err == nil) != (tc.want == "") || !strings.Contains(got, tc.want) && tc.want != "" {
			t.Errorf("%s: %s, want %q", tc.name, got, tc.want)
		}
	}
}

// The log tells of a certificate that expires soon once a day, until it has been renewed,
// and Expiry says when it expires.
func TestExpiryIsTold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const days = 24 * time.Hour
		authority := pki.NewAuthority(t, "authority", func(c *x509.Certificate) { c.NotAfter = time.Now().Add(100*days + time.Minute) })
		lasting := func(d time.Duration) pki.Pair {
			return authority.Issue(t, func(c *x509.Certificate) { c.NotAfter = time.Now().Add(d + time.Minute) })
		}
		files := pki.Write(t, lasting(20*days), authority)
		var log logText
		s := pki.Open(t, files, &log)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go s.Watch(ctx)
		want := func(after time.Duration, soon, expired int) {
			t.Helper()
			time.Sleep(after)
			if a, b := log.count("expires soon"), log.count("has expired"); a != soon || b != expired {
				t.Fatalf("%d lines of a certificate that expires soon and %d of one that has, want %d and %d:\n%s", a, b, soon, expired, &log.text)
			}
		}
		left := func(end time.Time) float64 { return time.Until(end).Hours() / 24 }
		want(5*days, 0, 0)
		if c, a := s.Expiry(); math.Round(left(c)) != 15 || math.Round(left(a)) != 95 {
			t.Errorf("%.2f days left of the certificate and %.2f of the authority, want 15 and 95", left(c), left(a))
		}
		want(2*days, 1, 0)
		want(3*days, 4, 0)
		want(12*days, 14, 2)
		pki.Replace(t, files, lasting(40*days), authority)
		want(20*days, 14, 2)
		if c, _ := s.Expiry(); math.Round(left(c)) != 20 {
			t.Errorf("%.2f days left of the renewed certificate, want 20", left(c))
		}
	})
}
