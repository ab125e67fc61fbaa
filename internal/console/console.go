// Package console shows what kvctl says about a cluster as web pages. Every process serves it on its admin port, and
// kvctl console on this machine. It changes records, one at a time, but never the cluster, and asks nobody while nobody looks.
// See DESIGN.md.
package console

import (
	"context"
	"embed"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

//go:embed static templates
var files embed.FS

// Config says how a console reaches its cluster, and who may see what.
type Config struct {
	// Name is what serves the pages, for people.
	Name string
	// Endpoints are asked about the cluster, one after the other. Transport reaches them, and the nodes.
	Endpoints []string
	Transport rpc.Transport
	// OpenClient connects the client library, for one request.
	OpenClient func(context.Context) (*client.Client, error)
	// Viewer returns who makes a request.
	Viewer func(*http.Request) Viewer
	// NoKeys is why the pages neither show keys nor read or write them, or "". NoValues is why they show no values.
	NoKeys, NoValues string
	// OnlyDirect is set if they show no values to a request that has passed a proxy, as far as it says so.
	OnlyDirect bool
	// Orchestrator is set if the page Data leads to the nodes instead of reading records.
	Orchestrator bool
	// AnyHost is set if TLS protects the pages. Otherwise they have only addresses, localhost and Host as their names.
	AnyHost bool
	Host    string
	// Grafana is the address of longer curves, or "".
	Grafana string
}

// Viewer is somebody who looks at a page: see access.Visitor. A page asks it again for each update.
type Viewer interface {
	Name() string
	May(namespace string, want topology.Rights) error
	Sees(namespace string) bool
	Begin(*kvv1.SessionCall) (done func(error), _ error)
}

type server struct {
	cfg      Config
	observer observer
	// streams counts the pages that are kept up to date, and jobs the traced requests and simulations under way.
	streams, jobs atomic.Int32
	// transfers has an element for each request that may hold a value.
	transfers chan struct{}
}

// New returns the handler of all paths of a console. Its links are relative, so it may be served below any path.
func New(cfg Config) http.Handler {
	s := &server{cfg: cfg, transfers: make(chan struct{}, maxTransfers)}
	s.observer.cfg = &s.cfg
	mux := http.NewServeMux()
	for _, p := range append([]*page{recordPage}, pages...) {
		serve := func(w http.ResponseWriter, r *http.Request) { s.servePage(w, r, p) }
		if p.holdsValues {
			serve = s.limitConcurrency(serve)
		}
		mux.HandleFunc("GET /"+strings.Replace(p.Link, "./", "{$}", 1), serve)
		mux.HandleFunc("GET /live/"+p.name, func(w http.ResponseWriter, r *http.Request) { s.serveUpdates(w, r, p) })
	}
	mux.HandleFunc("POST /request", func(w http.ResponseWriter, r *http.Request) { s.servePage(w, r, requestPage) })
	mux.HandleFunc("POST /record", s.limitConcurrency(func(w http.ResponseWriter, r *http.Request) { s.serveChange(w, r, false) }))
	mux.HandleFunc("POST /delete", s.limitConcurrency(func(w http.ResponseWriter, r *http.Request) { s.serveChange(w, r, true) }))
	// A delete that has failed leaves the browser at this address.
	mux.HandleFunc("GET /delete", s.limitConcurrency(func(w http.ResponseWriter, r *http.Request) { s.servePage(w, r, recordPage) }))
	mux.HandleFunc("GET /value", s.limitConcurrency(s.serveValue))
	mux.Handle("GET /static/{file}", http.FileServerFS(files))
	// Browsers send passwords by themselves, also with a form of another site.
	return s.guarded(http.NewCrossOriginProtection().Handler(mux))
}

const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'self'; frame-ancestors 'none'"

func (s *server) guarded(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !s.cfg.AnyHost && !rpc.IsOwnName(r.Host, s.cfg.Host) {
			http.Error(w, fmt.Sprintf("the console does not answer to the name %q without TLS: use the IP address, or set admin_tls to on", r.Host),
				http.StatusMisdirectedRequest)
			return
		}
		h := w.Header()
		h.Set("Content-Security-Policy", policy)
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Cross-Origin-Resource-Policy", "same-origin")
		h.Set("Referrer-Policy", "same-origin")
		h.Set("Cache-Control", "no-store")
		next.ServeHTTP(w, r)
	})
}
