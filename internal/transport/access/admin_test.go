package access_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/test/harness/pki"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/admin"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// What users see at the admin port follows from their rights.
func TestAdminPort(t *testing.T) {
	c := newCluster(t, on)
	vnodes := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "vnodes", Help: "Vnodes."}, []string{"namespace"})
	c.reg.MustRegister(vnodes)
	for _, name := range []string{"shop", "payroll"} {
		vnodes.WithLabelValues(name)
	}
	authority := pki.NewAuthority(t, "authority")
	security, err := pki.Write(t, authority.Issue(t), authority).Open(slog.New(slog.DiscardHandler), "127.0.0.1:1")
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error, 1)
	go func() {
		served <- admin.Server{Registry: c.reg, Security: security, Admit: c.guard.Admit}.Serve(ctx, l)
	}()
	t.Cleanup(func() {
		cancel()
		if err := <-served; err != nil {
			t.Error(err)
		}
	})
	clients := map[string]*http.Client{}
	// ask returns the status, and the namespaces that the response names. user has a certificate, unless it is a token.
	ask := func(user, path string) string {
		t.Helper()
		name, token, _ := strings.Cut(user, "token ")
		client := clients[name]
		if client == nil {
			roots := x509.NewCertPool()
			roots.AppendCertsFromPEM(authority.PEM)
			config := &tls.Config{RootCAs: roots}
			if name != "" {
				p := authority.Issue(t, func(c *x509.Certificate) { c.Subject.CommonName = name })
				pair, err := tls.X509KeyPair(p.Cert, p.Key)
				if err != nil {
					t.Fatal(err)
				}
				config.Certificates = []tls.Certificate{pair}
			}
			transport := &http.Transport{TLSClientConfig: config}
			t.Cleanup(transport.CloseIdleConnections)
			client = &http.Client{Transport: transport}
			clients[name] = client
		}
		r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://"+l.Addr().String()+path, nil)
		if err != nil {
			t.Fatal(err)
		}
		if token != "" {
			r.Header.Set("Authorization", "Bearer "+token)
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
		out := fmt.Sprint(resp.StatusCode)
		for _, name := range []string{"payroll", "shop"} {
			if strings.Contains(string(b), `namespace="`+name+`"`) {
				out += " " + name
			}
		}
		return out
	}
	const profile = "/debug/pprof/goroutine"
	for _, tc := range []struct {
		mode           topologyv1.AccessMode
		user           string
		metrics, pprof string
	}{
		{on, "", "401", "401"},
		{on, "token wrong", "401", "401"},
		{on, "stranger", "401", "401"},
		{on, "nothing", "200", "403"},
		{on, "reader", "200 shop", "403"},
		{on, "token t1", "200 shop", "403"},
		{on, "writer", "200 payroll shop", "403"},
		{on, "operator", "200 payroll shop", "200"},
		{warn, "stranger", "200 payroll shop", "200"},
		{warn, "token t1", "200 shop", "403"},
		{off, "", "401", "401"},
		{off, "token wrong", "401", "401"},
		{off, "token t1", "200 shop", "403"},
		{off, "stranger", "200 payroll shop", "200"},
	} {
		if c.pb.Settings.Access != tc.mode {
			c.pb.Settings.Access = tc.mode
			c.publish()
		}
		if got := ask(tc.user, "/metrics"); got != tc.metrics {
			t.Errorf("mode %s, user %q: metrics %s, want %s", tc.mode, tc.user, got, tc.metrics)
		}
		if got := ask(tc.user, profile); got != tc.pprof {
			t.Errorf("mode %s, user %q: profiles %s, want %s", tc.mode, tc.user, got, tc.pprof)
		}
	}
	if c.notes.of(access.Refusal) == 0 || c.notes.of(access.Login) == 0 {
		t.Error("refusals or logins are not noted")
	}
}
