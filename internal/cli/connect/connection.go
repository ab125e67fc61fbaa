// Package connect finds the cluster that a command is for, connects to it, and asks its processes. It prints nothing
// about them.
package connect

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/resolver"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Connection is how a command reaches its cluster.
type Connection struct {
	Config ConfigDir
	Getenv func(string) string
	// Endpoints, tls, token, context and timeout are the values of the flags.
	Endpoints []string
	TLS       secure.TLSFiles
	Token     string
	Context   string
	Timeout   time.Duration
	// Current was the current context when the command began. A restore, say, must not end in another cluster because somebody
	// chose another context meanwhile.
	Current string
	// ClusterID names the cluster that answered last.
	ClusterID string
	// Settle is how long a change of settings waits for the nodes. Default view.SettleTimeout.
	Settle time.Duration
	// Dial opens connections. Default rpc.NetDialer.
	Dial rpc.Dialer
	// Changes records the changes of the command. May be nil.
	Changes *Changes
}

const (
	// ConnectTimeout is how long a process that is near takes at most to answer.
	ConnectTimeout = time.Second
	// openTimeout is how long the client library looks for a cluster that is near.
	openTimeout = 2 * time.Second
	// dialStagger is how long an endpoint may take before the next one is tried as well, so that endpoints
	// that do not answer cost little time.
	dialStagger = 100 * time.Millisecond
)

// OpenClient connects the client library to the cluster. timeout bounds each request.
func (c *Connection) OpenClient(ctx context.Context, timeout time.Duration, opts ...client.Option) (*client.Client, error) {
	at, err := c.Resolve()
	if err != nil {
		return nil, err
	}
	opts = append(opts, client.WithTimeout(timeout), client.WithTLSFiles(at.TLS.Cert, at.TLS.Key, at.TLS.CA), client.WithDialer(c.dialer()))
	login, err := at.login()
	if err != nil {
		return nil, err
	}
	if login != (secure.Login{}) {
		opts = append(opts, client.WithToken(login.Token))
	}
	resolver.Await(ctx, at.Endpoints)
	open := func(within time.Duration) (*client.Client, error) {
		ctx, cancel := context.WithTimeout(ctx, within)
		defer cancel()
		return client.New(ctx, at.Endpoints, opts...)
	}
	opened, err := open(min(timeout, openTimeout))
	if err != nil && errors.Is(ctx.Err(), context.Canceled) {
		return nil, terminal.InterruptedError{Text: "interrupted before the cluster answered; nothing was read or changed"}
	}
	if !errors.Is(err, client.ErrNoCluster) || ctx.Err() != nil {
		return opened, err
	}
	// A node that is starting has no topology for the client library, but can say what it waits for.
	if _, err := c.Topology(ctx); err != nil {
		return nil, err
	}
	// An endpoint answers, so it is far away, or was started just now.
	if opened, err = open(c.Timeout); errors.Is(err, client.ErrNoCluster) {
		return nil, c.noCluster(at, []error{err})
	}
	return opened, err
}

// Leader returns a client of the orchestrators' leader.
func (c *Connection) Leader() adminv1.ControlServiceClient { return adminv1.NewControlServiceClient(c) }

// NewStream implements grpc.ClientConnInterface.
func (c *Connection) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, errors.New("streams need a connection to one process")
}

// An election among the orchestrators takes less than electionTimeout, unless too few of them are running.
const (
	electionTimeout = 3 * time.Second
	electionPause   = 200 * time.Millisecond
)

// Invoke implements grpc.ClientConnInterface. While the orchestrators elect a leader, it repeats the request.
//
// The timeout of a request does not include the lookup of names, which can take longer than any request should.
func (c *Connection) Invoke(ctx context.Context, method string, request, response any, opts ...grpc.CallOption) error {
	if at, err := c.Resolve(); err == nil { // invoke returns the error
		resolver.Await(ctx, at.Endpoints)
	}
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	var noLeader error // of the last attempt
	for began := time.Now(); ; {
		err := c.invoke(ctx, method, request, response, opts)
		if !rpc.Repeatable(method, request) {
			c.Changes.note(c.Context, request, err)
		}
		if noLeader != nil && ctx.Err() != nil && errors.Is(err, client.ErrNoCluster) { // the time ran out before it was sent again
			return noLeader
		}
		if err == nil || kverror.AsError(err).Reason != kverror.ReasonNoLeader || time.Since(began) >= electionTimeout {
			return err
		}
		noLeader = err
		if !terminal.Sleep(ctx, electionPause) {
			return err
		}
	}
}

// invoke asks one endpoint after the other, as connections are made, until one answers. Any endpoint will do: nodes,
// and orchestrators that are not the leader, pass requests on to the leader.
func (c *Connection) invoke(ctx context.Context, method string, request, response any, opts []grpc.CallOption) error {
	at, err := c.Resolve()
	if err != nil {
		return err
	}
	transport, err := c.Transport(at)
	if err != nil {
		return err
	}
	repeatable := rpc.Repeatable(method, request)
	var answer *kverror.Error // of an endpoint that could be reached
	var causes []error        // of the others
	for r := range dialEndpoints(ctx, transport, at.Endpoints) {
		if r.err != nil {
			causes = append(causes, r.err)
			continue
		}
		asked := time.Now()
		err := r.cc.Invoke(ctx, method, request, response, opts...)
		if err == nil {
			return nil
		}
		e := kverror.AsError(err)
		// Another node would take as long to find out that there is no leader.
		slow := e.Reason == kverror.ReasonNoLeader && time.Since(asked) >= ConnectTimeout
		answer = c.explain(ctx, e, r.endpoint, repeatable)
		if slow || ctx.Err() != nil || !mayFailOver(e, repeatable) {
			return answer
		}
	}
	switch {
	case answer != nil:
		return answer
	case errors.Is(ctx.Err(), context.Canceled):
		return kverror.AsError(ctx.Err()).With("endpoints", strings.Join(at.Endpoints, ","))
	}
	return c.noCluster(at, causes)
}

// dialResult is a connection to an endpoint, or why there is none.
type dialResult struct {
	endpoint string
	cc       *grpc.ClientConn
	err      error
}

// dialEndpoints connects to endpoints in their order, and yields each one when its connection has been made or has
// failed. It starts with the next endpoint when the earlier ones have been yielded or take longer than
// dialStagger. A connection is closed when the loop body that it was yielded to returns.
func dialEndpoints(ctx context.Context, transport rpc.Transport, endpoints []string) iter.Seq[dialResult] {
	return func(yield func(dialResult) bool) {
		ctx, cancel := context.WithCancel(ctx)
		known := make(chan dialResult, len(endpoints))
		var dials sync.WaitGroup
		defer func() {
			cancel()
			dials.Wait()
			close(known)
			for r := range known {
				r.close()
			}
		}()
		next, open := 0, 0
		for next < len(endpoints) || open > 0 {
			if next < len(endpoints) {
				endpoint := endpoints[next]
				next++
				if slices.Contains(endpoints[:next-1], endpoint) {
					continue
				}
				open++
				dials.Go(func() {
					cc, err := dial(ctx, transport, endpoint)
					known <- dialResult{endpoint, cc, err}
				})
			}
			var late <-chan time.Time
			if next < len(endpoints) {
				late = time.After(dialStagger)
			}
			select {
			case <-late:
			case r := <-known:
				open--
				more := yield(r)
				r.close()
				if !more {
					return
				}
			}
		}
	}
}

func (r dialResult) close() {
	if r.cc != nil {
		r.cc.Close()
	}
}

// mayFailOver reports whether another endpoint may be asked after a failure.
func mayFailOver(e *kverror.Error, repeatable bool) bool {
	if e.Reason == kverror.ReasonNoAnswer { // another endpoint would wait for the same process
		return false
	}
	switch e.Code {
	case codes.Unavailable, codes.Unimplemented, codes.ResourceExhausted:
		return repeatable || e.NothingDone() || e.Code == codes.Unimplemented
	}
	return false
}

func (c *Connection) dialer() rpc.Dialer {
	if c.Dial == nil {
		return rpc.NetDialer
	}
	return c.Dial
}

// ways are how the processes of a context's cluster are reached.
func (c *Connection) ways(at Context) (*rpc.Router, error) {
	security, err := at.TLS.Open(slog.New(slog.DiscardHandler))
	if err != nil {
		return nil, err
	}
	login, err := at.login()
	return rpc.Transport{Dial: c.dialer(), Security: security, Login: login}.Through(at.Endpoints), err
}

// Transport makes connections to the cluster of a context.
func (c *Connection) Transport(at Context) (rpc.Transport, error) {
	ways, err := c.ways(at)
	if err != nil {
		return rpc.Transport{}, err
	}
	return ways.Transport(), nil
}

// dial connects to an endpoint, and waits for the connection: so it is known whether a request that fails
// later was sent.
func dial(ctx context.Context, transport rpc.Transport, endpoint string) (*grpc.ClientConn, error) {
	cc, err := transport.NewConn(endpoint)
	if err != nil {
		return nil, err
	}
	if err := connect(ctx, cc, endpoint); err != nil {
		cc.Close()
		return nil, err
	}
	return cc, nil
}

func connect(ctx context.Context, cc *grpc.ClientConn, endpoint string) error {
	cc.Connect()
	for {
		state := cc.GetState()
		switch state {
		case connectivity.Ready:
			return nil
		case connectivity.TransientFailure, connectivity.Shutdown:
			return whyFailed(ctx, cc)
		}
		if !cc.WaitForStateChange(ctx, state) {
			return kverror.NoAnswer(endpoint)
		}
	}
}

// whyFailed returns why no connection was made. gRPC tells only the caller of a method: this call fails at
// once, or succeeds because the connection was made after all.
func whyFailed(ctx context.Context, cc *grpc.ClientConn) error {
	_, err := healthv1.NewHealthClient(cc).Check(ctx, &healthv1.HealthCheckRequest{})
	if e := kverror.AsError(err); e != nil && (e.Code == codes.Unavailable || e.Code == codes.DeadlineExceeded) {
		return e
	}
	return nil
}

// Topology fetches the cluster's topology from any endpoint that answers.
func (c *Connection) Topology(ctx context.Context) (*topology.Topology, error) {
	resp, err := topologyv1.NewTopologyServiceClient(c).GetTopology(ctx, &topologyv1.GetTopologyRequest{})
	if err != nil {
		return nil, err
	}
	t, err := topology.FromProto(resp.GetTopology())
	if err == nil {
		c.ClusterID = t.ClusterID
		c.learnOrchestrators(resp.GetTopology())
	}
	return t, err
}

// FormedTopology is topology, and an error while the vnodes have no slots yet.
func (c *Connection) FormedTopology(ctx context.Context) (*topology.Topology, error) {
	t, err := c.Topology(ctx)
	if err != nil {
		return nil, err
	}
	return t, view.CheckFormed(t)
}

// ResolveNode finds a node by name, or by incarnation as #17.
func ResolveNode(t *topology.Topology, name string) (*topology.Node, error) {
	if n := t.Resolve(name); n != nil {
		return n, nil
	}
	return nil, display.MissingError{What: "node", Name: name}
}

// bulkTimeout bounds one request of an import or export. It is long, because waiting for a node to come back costs
// less than starting again.
const bulkTimeout = 30 * time.Second

// BulkTimeoutOf returns --timeout, or bulkTimeout if the flag is not given.
func BulkTimeoutOf(cluster *Connection, cmd *cobra.Command) time.Duration {
	if cmd.Flags().Changed("timeout") {
		return cluster.Timeout
	}
	return bulkTimeout
}
