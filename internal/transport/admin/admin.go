// Package admin serves health checks, metrics and profiles of a process over HTTP. It is apart from package rpc, because programs
// that use the client library should not get any of this.
package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/pprof"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/port"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// Server is a server for health checks, metrics and profiles over HTTP.
type Server struct {
	Registry *prometheus.Registry
	// Ready returns why the process does not serve, or nil.
	Ready  func() error
	Routes []Route
	// Console gets all other paths, as a route does. May be nil.
	Console http.Handler
	// Admit makes the server ask for TLS, and for a certificate, a token or a password. Only health checks remain open
	// for everybody, with or without TLS. Admit returns what a visitor may see, or why the visitor is refused. rpc.PeerOf and
	// secure.LoginOf say who that is. With operate, visitors must be allowed to operate the cluster. If Admit is nil, everybody
	// may see everything, without TLS.
	Admit func(ctx context.Context, path string, operate bool) (func(label, value string) bool, error)
	// Security has the certificate of the server. Without Admit, it only serves to tell clients with TLS what is wrong, and may be nil.
	Security *secure.TLS
	// Ports are those of the process. May be nil.
	Ports *port.Set
}

// HasTLS reports whether the setting admin_tls gives the port TLS. Unless it is on or off, the port has TLS if the process has.
func HasTLS(setting string, files secure.TLSFiles) bool {
	return setting == "on" || (setting != "off" && files != (secure.TLSFiles{}))
}

// CheckTLS returns an error unless a setting is auto, on or off, and there are files for on.
func CheckTLS(setting string, files secure.TLSFiles) error {
	switch setting {
	case "", "auto", "off":
		return nil
	case "on":
		if files == (secure.TLSFiles{}) {
			return errors.New("on needs tls.cert, tls.key and tls.ca")
		}
		return nil
	}
	return fmt.Errorf("%q: want auto, on or off", setting)
}

// Route is a further path of an admin server. With Admit, the context of a request says who makes it.
type Route struct {
	Pattern string // of http.ServeMux
	Handler http.HandlerFunc
}

// seriesFilter says which series somebody may see, by the name and value of each label. Nil: all of them.
type seriesFilter func(label, value string) bool

// Serve serves /livez, /readyz, /metrics, /debug/pprof/ and the further routes until ctx ends.
func (a Server) Serve(ctx context.Context, l net.Listener) error {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })
	mux.HandleFunc("GET /readyz", a.serveReadiness)
	mux.HandleFunc("GET /metrics", a.admit(false, func(w http.ResponseWriter, r *http.Request, see seriesFilter) {
		promhttp.HandlerFor(see.of(a.Registry), promhttp.HandlerOpts{}).ServeHTTP(w, r)
	}))
	unseen := func(h http.HandlerFunc) func(http.ResponseWriter, *http.Request, seriesFilter) {
		return func(w http.ResponseWriter, r *http.Request, _ seriesFilter) { h(w, r) }
	}
	// pprof.Cmdline is left out, because flags may contain the gossip key.
	for path, profile := range map[string]http.HandlerFunc{
		"": pprof.Index, "profile": pprof.Profile, "symbol": pprof.Symbol, "trace": pprof.Trace,
	} {
		mux.HandleFunc("GET /debug/pprof/"+path, a.admit(true, unseen(profile)))
	}
	for _, r := range a.Routes {
		mux.HandleFunc(r.Pattern, a.admit(false, unseen(r.Handler)))
	}
	if a.Console != nil {
		mux.HandleFunc("/", a.admit(false, unseen(a.Console.ServeHTTP)))
	}
	srv := &http.Server{
		Handler: a.checkPort(mux), ReadHeaderTimeout: 5 * time.Second, ReadTimeout: time.Minute,
		IdleTimeout: -1, // none: the listener closes idle connections when it needs room
		ConnContext: func(ctx context.Context, conn net.Conn) context.Context {
			return context.WithValue(ctx, connKey{}, conn)
		},
		ConnState: func(conn net.Conn, state http.ConnState) { port.Of(conn.(*rpc.MixedConn).Conn).FollowHTTP(state) },
	}
	l = rpc.MixedListener{Listener: a.Ports.Listen(port.Admin, l), Security: cmp.Or(a.Security, &secure.TLS{})}
	stop := context.AfterFunc(ctx, func() { srv.Close() })
	defer stop()
	if err := srv.Serve(l); !errors.Is(err, http.ErrServerClosed) && ctx.Err() == nil {
		return fmt.Errorf("admin server: %w", err)
	}
	return nil
}

type connKey struct{}

// NotReady is all that /readyz tells strangers about a process that is not ready. The reason may name nodes, addresses and files.
const NotReady = "not ready: for the reason, run kvctl cluster status, or ask this path with HTTPS as an operator"

func (a Server) serveReadiness(w http.ResponseWriter, r *http.Request) {
	switch err := a.Ready(); {
	case err == nil:
		fmt.Fprintln(w, "ok")
	case a.Admit == nil || a.isOperator(r):
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	default:
		http.Error(w, NotReady, http.StatusServiceUnavailable)
	}
}

// isOperator reports whether the visitor may operate the cluster. Probes show no credentials, and Admit would log them as refused.
func (a Server) isOperator(r *http.Request) bool {
	authorization := r.Header.Get("Authorization")
	ctx, encrypted := r.Context().Value(connKey{}).(*rpc.MixedConn).Visitor(r.Context(), authorization)
	if !encrypted || (authorization == "" && !rpc.PeerOf(ctx).HasCertificate()) {
		return false
	}
	_, err := a.Admit(ctx, r.URL.Path, true)
	return err == nil
}

// checkPort returns a handler that refuses requests for the HTTP port, and requests with TLS if the port is to have none.
func (a Server) checkPort(next http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/v1/") || strings.HasPrefix(r.URL.Path, "/kvasir.kv.v1.") {
			a.Ports.WrongPort(port.Admin, port.HTTP).ServeHTTP(w, r)
		} else if a.Admit == nil && r.Context().Value(connKey{}).(*rpc.MixedConn).Encrypted() {
			http.Error(w, "this port serves nothing with TLS: use http://, or set admin_tls to on", http.StatusBadRequest)
		} else {
			next.ServeHTTP(w, r)
		}
	}
}

// admit returns a handler that refuses those whom Admit refuses.
func (a Server) admit(operate bool, next func(http.ResponseWriter, *http.Request, seriesFilter)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if a.Admit == nil {
			next(w, r, nil)
			return
		}
		ctx, encrypted := r.Context().Value(connKey{}).(*rpc.MixedConn).Visitor(r.Context(), r.Header.Get("Authorization"))
		if !encrypted {
			http.Error(w, "this path needs HTTPS, and a certificate, a token or a password: see \"Protecting the admin port\" in docs/operate/monitoring.md", http.StatusForbidden)
			return
		}
		see, err := a.Admit(ctx, r.URL.Path, operate)
		if err != nil {
			refuseVisitor(w, kverror.AsError(err))
			return
		}
		next(w, r.WithContext(ctx), see)
	}
}

func refuseVisitor(w http.ResponseWriter, e *kverror.Error) {
	code := http.StatusServiceUnavailable
	switch e.Code {
	case codes.Unauthenticated:
		code = http.StatusUnauthorized
		w.Header().Set("WWW-Authenticate", `Basic realm="Kvasir"`) // browsers then ask for a user and a password
	case codes.PermissionDenied:
		code = http.StatusForbidden
	}
	http.Error(w, e.Message, code)
}

// of returns a source of those series of a registry that may be seen.
func (s seriesFilter) of(reg *prometheus.Registry) prometheus.Gatherer {
	if s == nil {
		return reg
	}
	return prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
		families, err := reg.Gather()
		for _, f := range families {
			f.Metric = slices.DeleteFunc(f.Metric, func(m *dto.Metric) bool {
				return slices.ContainsFunc(m.Label, func(l *dto.LabelPair) bool { return !s(l.GetName(), l.GetValue()) })
			})
		}
		return slices.DeleteFunc(families, func(f *dto.MetricFamily) bool { return len(f.Metric) == 0 }), err
	})
}

// NewRegistry returns a registry with metrics of the Go runtime and the process, and with the version of the program.
func NewRegistry(software string) *prometheus.Registry {
	reg := prometheus.NewRegistry()
	reg.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "kvasir_build_info", Help: "Always 1. The label has the version of the program, with its commit and date.", ConstLabels: prometheus.Labels{"version": software},
	}, func() float64 { return 1 }))
	reg.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return reg
}

// RegisterPorts registers the metrics of the connections at each port that the process has.
func RegisterPorts(reg prometheus.Registerer, ports *port.Set) {
	for kind := range port.Kinds {
		if ports.Addresses[kind] == "" {
			continue
		}
		opts := func(name, help string) prometheus.Opts {
			return prometheus.Opts{Namespace: "kvasir", Subsystem: "port", Name: name, Help: help, ConstLabels: prometheus.Labels{"port": strings.ToLower(kind.String())}}
		}
		counts := ports.Counts(kind)
		reg.MustRegister(
			prometheus.NewGaugeFunc(prometheus.GaugeOpts(opts("connections", "Open connections.")), func() float64 { return float64(counts.Open.Load()) }),
			prometheus.NewCounterFunc(prometheus.CounterOpts(opts("evicted_connections_total", "Idle connections that were closed to make room for new ones.")),
				func() float64 { return float64(counts.Evicted.Load()) }),
			prometheus.NewCounterFunc(prometheus.CounterOpts(opts("refused_connections_total", "Connections that were refused because all others were in use.")),
				func() float64 { return float64(counts.Refused.Load()) }),
		)
	}
}

// RegisterTLS registers the metrics that say whether TLS is missing, and when the certificate and its authority expire.
func RegisterTLS(reg prometheus.Registerer, s *secure.TLS) {
	reg.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "kvasir_tls_missing", Help: "1 if other machines can connect to the process without TLS.",
	}, func() float64 {
		if s.Exposed() {
			return 1
		}
		return 0
	}))
	if certificate, _ := s.Expiry(); certificate.IsZero() {
		return
	}
	for of, end := range map[string]func() time.Time{
		"certificate": func() time.Time { t, _ := s.Expiry(); return t },
		"authority":   func() time.Time { _, t := s.Expiry(); return t },
	} {
		reg.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "kvasir_tls_expiry_timestamp_seconds", Help: "When the process's TLS certificate and its certificate authority (CA) expire, in seconds since 1970.",
			ConstLabels: prometheus.Labels{"of": of},
		}, func() float64 { return float64(end().Unix()) }))
	}
}
