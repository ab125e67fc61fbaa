package admin_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/test/harness/pki"
	"github.com/kvasirdb/kvasir/internal/transport/admin"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// lines has the lines of a log.
type lines chan string

// Write implements io.Writer.
func (l lines) Write(p []byte) (int, error) {
	l <- string(p)
	return len(p), nil
}

// serveAdmin serves on loopback until the test ends, and returns the address.
func serveAdmin(t *testing.T, a admin.Server) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- a.Serve(ctx, l) }()
	t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	return l.Addr().String()
}

// registry has a series of its own, and one for each of two namespaces.
func registry() *prometheus.Registry {
	reg := prometheus.NewRegistry()
	vnodes := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "vnodes", Help: "Vnodes."}, []string{"namespace"})
	vnodes.WithLabelValues("shop").Set(1)
	vnodes.WithLabelValues("payroll").Set(1)
	users := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "users", Help: "Users."}, []string{"user"})
	users.WithLabelValues("alice").Set(1)
	epoch := prometheus.NewGauge(prometheus.GaugeOpts{Name: "epoch", Help: "Epoch."})
	reg.MustRegister(vnodes, users, epoch)
	return reg
}

func targets(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "[]") }

// fetch returns the status of a response, and the series or the text in its body.
func fetch(t *testing.T, client *http.Client, url string, change ...func(*http.Request)) (int, string) {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range change {
		c(r)
	}
	resp, err := client.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	lines := slices.DeleteFunc(strings.Split(strings.TrimSpace(string(b)), "\n"), func(line string) bool { return strings.HasPrefix(line, "#") })
	return resp.StatusCode, strings.Join(lines, ", ")
}

func TestOpenAdminServer(t *testing.T) {
	at := "http://" + serveAdmin(t, admin.Server{Registry: registry(), Ready: func() error { return io.EOF }, Routes: []admin.Route{{Pattern: "GET /targets", Handler: targets}}})
	for path, want := range map[string]string{
		"/livez": "200 ok", "/readyz": "503 EOF", "/targets": "200 []", "/debug/pprof/cmdline": "404 Unknown profile",
		"/metrics": `200 epoch 0, users{user="alice"} 1, vnodes{namespace="payroll"} 1, vnodes{namespace="shop"} 1`,
	} {
		if code, text := fetch(t, http.DefaultClient, at+path); fmt.Sprint(code, " ", text) != want {
			t.Errorf("%s: %d %q, want %q", path, code, text, want)
		}
	}
}

// A secured server shows its health to everybody, with and without TLS, and the rest to those whom Admit lets in.
func TestSecuredAdminServer(t *testing.T) {
	authority := pki.NewAuthority(t, "authority")
	log := make(lines, 16)
	security := pki.Open(t, pki.Write(t, authority.Issue(t), authority), log)
	var behind atomic.Bool
	ready := func() error {
		if behind.Load() {
			return errors.New("node2 keeps hints for it")
		}
		return nil
	}
	at := serveAdmin(t, admin.Server{
		Registry: registry(), Ready: ready, Routes: []admin.Route{{Pattern: "GET /targets", Handler: targets}}, Security: security,
		Admit: func(ctx context.Context, path string, operate bool) (func(string, string) bool, error) {
			who := rpc.PeerOf(ctx).Name
			if secure.LoginOf(ctx).Token == "good" {
				who = "alice"
			}
			switch {
			case who == "":
				return nil, kverror.Errorf(codes.Unauthenticated, "", "who are you?")
			case who == "operator":
				return nil, nil
			case operate:
				return nil, kverror.Errorf(codes.PermissionDenied, "", "%s may not see %s", who, path)
			}
			return func(label, value string) bool { return label == "namespace" && value == "shop" }, nil
		},
	})
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority.PEM)
	as := func(names ...string) *http.Client {
		config := &tls.Config{RootCAs: roots}
		for _, name := range names {
			p := authority.Issue(t, func(c *x509.Certificate) { c.Subject.CommonName = name })
			pair, err := tls.X509KeyPair(p.Cert, p.Key)
			if err != nil {
				t.Fatal(err)
			}
			config.Certificates = append(config.Certificates, pair)
		}
		transport := &http.Transport{TLSClientConfig: config}
		t.Cleanup(transport.CloseIdleConnections)
		return &http.Client{Transport: transport}
	}
	token := func(text string) func(*http.Request) {
		return func(r *http.Request) { r.Header.Set("Authorization", "Bearer "+text) }
	}
	alice, operator, nobody := as("alice"), as("operator"), as()
	const needsHTTPS = `403 this path needs HTTPS, and a certificate, a token or a password: see "Protecting the admin port" in docs/operate/monitoring.md`
	for _, tc := range []struct {
		client    *http.Client
		url, want string
		change    []func(*http.Request)
	}{
		{nobody, "https /livez", "200 ok", nil},
		{nobody, "https /readyz", "200 ok", nil},
		{nobody, "http /livez", "200 ok", nil},
		{nobody, "http /readyz", "200 ok", nil},
		{nobody, "https /metrics", "401 who are you?", nil},
		{nobody, "https /targets", "401 who are you?", nil},
		{nobody, "https /debug/pprof/heap", "401 who are you?", nil},
		{nobody, "https /metrics", "401 who are you?", []func(*http.Request){token("bad")}},
		{nobody, "https /metrics", `200 epoch 0, vnodes{namespace="shop"} 1`, []func(*http.Request){token("good")}},
		{nobody, "http /metrics", needsHTTPS, []func(*http.Request){token("good")}},
		{nobody, "http /targets", needsHTTPS, nil},
		{nobody, "http /debug/pprof/", needsHTTPS, nil},
		{alice, "https /metrics", `200 epoch 0, vnodes{namespace="shop"} 1`, nil},
		{alice, "https /targets", "200 []", nil},
		{alice, "https /debug/pprof/cmdline", "403 alice may not see /debug/pprof/cmdline", nil},
		{operator, "https /metrics", `200 epoch 0, users{user="alice"} 1, vnodes{namespace="payroll"} 1, vnodes{namespace="shop"} 1`, nil},
		{operator, "https /debug/pprof/cmdline", "404 Unknown profile", nil},
		{operator, "https /debug/pprof/symbol", "200 num_symbols: 1", nil},
	} {
		scheme, path, _ := strings.Cut(tc.url, " ")
		if code, text := fetch(t, tc.client, scheme+"://"+at+path, tc.change...); fmt.Sprint(code, " ", text) != tc.want {
			t.Errorf("%s: %d %q, want %q", tc.url, code, text, tc.want)
		}
	}

	// Only operators learn why the process is not ready.
	behind.Store(true)
	for _, tc := range []struct {
		client       *http.Client
		scheme, want string
	}{{nobody, "http", admin.NotReady}, {nobody, "https", admin.NotReady}, {alice, "https", admin.NotReady}, {operator, "https", "node2 keeps hints for it"}} {
		if code, text := fetch(t, tc.client, tc.scheme+"://"+at+"/readyz"); code != http.StatusServiceUnavailable || text != tc.want {
			t.Errorf("%s: %d %q, want %q", tc.scheme, code, text, tc.want)
		}
	}

	// A certificate of another authority is refused, and the log says so.
	stranger := pki.NewAuthority(t, "stranger").Issue(t)
	pair, err := tls.X509KeyPair(stranger.Cert, stranger.Key)
	if err != nil {
		t.Fatal(err)
	}
	config := &tls.Config{RootCAs: roots, GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }}
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}
	if resp, err := client.Get("https://" + at + "/metrics"); err == nil {
		resp.Body.Close()
		t.Errorf("a stranger gets %s", resp.Status)
	}
	for line := range log { // until the test's deadline
		if strings.Contains(line, "refused a connection") {
			break
		}
	}
}

// A client that sends something else, or nothing, disturbs nobody.
func TestAdminServerAndOtherClients(t *testing.T) {
	authority := pki.NewAuthority(t, "authority")
	at := serveAdmin(t, admin.Server{
		Registry: registry(), Ready: func() error { return nil }, Security: pki.Open(t, pki.Write(t, authority.Issue(t), authority), make(lines, 16)),
		Admit: func(context.Context, string, bool) (func(string, string) bool, error) { return nil, nil },
	})
	for _, sent := range [][]byte{nil, {22}, {22, 3, 1, 0xff, 0xff}, []byte("\x00\x00"), bytes.Repeat([]byte("x"), 1<<16)} {
		conn, err := net.Dial("tcp", at)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_, _ = conn.Write(sent) // the server may end it early
	}
	if code, text := fetch(t, http.DefaultClient, "http://"+at+"/livez"); code != http.StatusOK {
		t.Errorf("%d %s", code, text)
	}
}

// With admin_tls off, a process with a certificate serves its admin port without TLS. Its clients use TLS at all other ports.
func TestAdminServerWithoutTLSAnswersClientsWithTLS(t *testing.T) {
	authority := pki.NewAuthority(t, "authority")
	at := serveAdmin(t, admin.Server{
		Registry: registry(), Ready: func() error { return nil }, Security: pki.Open(t, pki.Write(t, authority.Issue(t), authority), make(lines, 16)),
	})
	secure := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	defer secure.CloseIdleConnections()
	for path, want := range map[string]string{"/v1/ready": "WRONG_PORT", "/metrics": "use http://"} {
		if code, text := fetch(t, secure, "https://"+at+path); code == http.StatusOK || !strings.Contains(text, want) {
			t.Errorf("%s: %d %s", path, code, text)
		}
	}
	if code, text := fetch(t, http.DefaultClient, "http://"+at+"/metrics"); code != http.StatusOK {
		t.Errorf("%d %s", code, text)
	}
}
