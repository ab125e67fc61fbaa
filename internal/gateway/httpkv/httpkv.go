// Package httpkv is the HTTP gateway: bodies are values, and everything else is JSON as kvctl prints it. It accesses records
// through the client library, like any other program. It offers no administration and serves no web pages.
package httpkv

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/budget"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/port"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Config is the configuration of a server. All fields are required.
type Config struct {
	// Client returns a client of the cluster that may do everything, or nil while there is none yet.
	Client func() *client.Client
	// Service serves the calls of the Connect protocol.
	Service kvv1.KVServiceServer
	// Topology returns the topology in use.
	Topology func() *topology.Topology
	// Ready returns why the node does not serve, or nil.
	Ready func() error
	// Wall returns the node's wall clock, in milliseconds since 1970.
	Wall func() int64
	// Timestamp returns the latest timestamp that the node has issued or seen.
	Timestamp func() hlc.Timestamp
	// CheckClock returns an error if that clock is off.
	CheckClock func() error
	// Guard checks who may do what.
	Guard *access.Guard
	// SlowLog gets the requests that were slow.
	SlowLog *slowlog.Log
	// Transport secures connections.
	Transport rpc.Transport
	// Hosts are the names to which the server answers without TLS, besides addresses and localhost.
	Hosts   []string
	Logger  *slog.Logger
	Metrics prometheus.Registerer
	// Grace is how long a stop waits for requests.
	Grace time.Duration
}

// Bounds of connections. Those of bodies and replies are in exchange.go.
const (
	// readTimeout is how long the head of a request may take, and its body besides the time for the transfer.
	readTimeout = 10 * time.Second
	// idleTime is longer than the time for which common clients and proxies keep an idle connection, so they close it first. Google
	// Cloud's load balancer keeps one for 600 s.
	idleTime = 620 * time.Second
	// maxHeadBytes has room for three keys of the greatest length with all bytes escaped.
	maxHeadBytes = 64 << 10
)

// Server serves the clients of a listener.
type Server struct {
	cfg      Config
	gateway  *rpc.Gateway
	origins  http.CrossOriginProtection
	clients  prometheus.Gauge
	requests *prometheus.CounterVec
	// stopping ends when the server is told to stop, and work when the requests under way have to end.
	stopping, work context.Context
	conns          sync.WaitGroup
	watches        atomic.Int64
	sizes          budget.Sizes
}

// New returns a server.
func New(cfg Config) *Server {
	s := &Server{
		cfg: cfg, gateway: cfg.Transport.NewGateway(),
		clients: prometheus.NewGauge(prometheus.GaugeOpts{
			Namespace: "kvasir", Subsystem: "http", Name: "clients", Help: "Connections of HTTP clients.",
		}),
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Namespace: "kvasir", Subsystem: "http", Name: "requests_total", Help: "Requests of HTTP clients, by operation and status.",
		}, []string{"operation", "status"}),
	}
	cfg.Metrics.MustRegister(s.clients, s.requests)
	return s
}

// Serve serves clients until ctx ends, and returns when every request that has begun is answered.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	work, end := context.WithCancel(context.Background())
	s.stopping, s.work = ctx, work
	server := &http.Server{
		Handler: http.HandlerFunc(s.handle), ConnContext: withConn, ConnState: s.count,
		ReadTimeout: readTimeout, IdleTimeout: idleTime, MaxHeaderBytes: maxHeadBytes,
		ErrorLog: slog.NewLogLogger(s.cfg.Logger.Handler(), slog.LevelWarn),
	}
	ended := make(chan error, 1)
	go func() { ended <- server.Serve(listener{s.cfg.Transport.Ports.Listen(port.HTTP, l), s.gateway, work}) }()
	var err error
	select {
	case cause := <-ended:
		err = fmt.Errorf("serve HTTP clients: %w", cause)
	case <-ctx.Done():
		grace, cancel := context.WithTimeout(work, s.cfg.Grace)
		_ = server.Shutdown(grace) // Close ends what is left
		cancel()
		<-ended
	}
	end()
	server.Close()
	s.conns.Wait()
	return err
}

func (s *Server) count(c net.Conn, state http.ConnState) {
	port.Of(c.(*conn).Conn).FollowHTTP(state)
	switch state {
	case http.StateNew:
		s.conns.Add(1)
		s.clients.Inc()
	case http.StateClosed:
		s.clients.Dec()
		s.conns.Done()
	}
}

func (s *Server) handle(w http.ResponseWriter, r *http.Request) {
	x := &exchange{Server: s, w: w, r: r, conn: connOf(r), op: &operation{name: "unknown"}, clockError: s.cfg.CheckClock()}
	x.memory = x.conn.transport.Memory().Reserve()
	defer x.end()
	h := w.Header()
	h.Set("X-Content-Type-Options", "nosniff") // a value that looks like a web page is not run as one
	h.Set("Cache-Control", "no-cache")
	if err := x.serve(); err != nil {
		x.fail(err)
	}
}

func (x *exchange) serve() error {
	if err := x.route(); err != nil {
		return err
	}
	if err := x.admit(); err != nil {
		return err
	}
	return x.op.serve(x)
}

// admit finds out who the client is.
func (x *exchange) admit() (err error) {
	secured := x.cfg.Transport.Security.Encrypts()
	switch {
	case x.conn.plain:
		return kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "this port wants TLS: use https://")
	case !secured && !x.op.anybody && !rpc.IsOwnName(x.r.Host, x.cfg.Hosts...) && !x.namesUpstream():
		return statusError{http.StatusMisdirectedRequest, kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest,
			"this port does not answer to the name %q without TLS: use the IP address, or add the name to the setting http_hosts", x.r.Host)}
	case x.origins.Check(x.r) != nil: // browsers send a POST of any web page without asking first
		return kverror.Errorf(codes.PermissionDenied, kverror.ReasonNotAllowed, "scripts and forms of web pages may not use this port")
	case x.clockError != nil: // clients would compute their limits by it
		return x.clockError
	case x.op.anybody:
		return nil
	}
	if x.caller, err = x.conn.logIn(x.cfg.Guard, x.r.Header.Get("Authorization")); err != nil {
		return err
	}
	if x.db = x.cfg.Client(); x.db == nil {
		return kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "this node is starting").RetryIn(time.Second)
	}
	return nil
}

// namesUpstream reports whether the request has the Host that nginx sends by default: the name of its block upstream. No web site can
// have a name without a dot, and no browser speaks HTTP/1.0.
func (x *exchange) namesUpstream() bool {
	return !x.r.ProtoAtLeast(1, 1) && !strings.Contains(x.r.Host, ".")
}

// ready serves load balancers, and clients that need to know the clock.
func (x *exchange) ready() error {
	if err := x.cfg.Ready(); err != nil {
		return kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "this node does not serve: %v", err)
	}
	return x.send(http.StatusOK, jsonType, []byte("{}\n"))
}

// end releases what the request has held.
func (x *exchange) end() {
	x.memory.Shrink(0)
	if x.leave != nil {
		x.leave()
	}
	if x.cancel != nil {
		x.cancel()
	}
	x.requests.WithLabelValues(x.op.name, strconv.Itoa(x.status)).Inc()
}
