package shutdown

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/admin"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// askTimeout bounds each question to a process.
const askTimeout = 5 * time.Second

// peer is a process that must not be down at the same time as this one.
type peer struct{ name, adminAddress string }

// check returns why the process must not stop now, or nil.
func (w *Waiter) check(ctx context.Context, transport rpc.Transport) error {
	t, err := w.ownTopology(ctx, transport)
	if err != nil {
		return fmt.Errorf("%w: %s", errNotServing, kverror.AsError(err).Message)
	}
	// The first obstacle ends the other questions, since the peers cannot stop while this process announces that it does.
	questions, ctx := errgroup.WithContext(ctx)
	for _, p := range w.cfg.peers(t) {
		questions.Go(func() error { return p.check(ctx, transport) })
	}
	return questions.Wait()
}

// ownTopology returns the topology of this process, or an error if it does not serve. It opens a new connection to the advertised name: once
// that is gone, as after helm uninstall, the process is of no use to the others.
func (w *Waiter) ownTopology(ctx context.Context, transport rpc.Transport) (*topology.Topology, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	conn, err := transport.NewConn(w.cfg.Address)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	process, err := adminv1.NewProcessServiceClient(conn).GetProcess(ctx, &adminv1.GetProcessRequest{})
	if err != nil {
		return nil, err
	}
	if why := process.GetNotReady(); why != "" {
		return nil, errors.New(why)
	}
	reply, err := topologyv1.NewTopologyServiceClient(conn).GetTopology(ctx, &topologyv1.GetTopologyRequest{})
	if err != nil {
		return nil, err
	}
	return topology.FromProto(reply.GetTopology())
}

// peers returns the peers of the process. Spares and reporting nodes have none, and are nobody's.
func (c Config) peers(t *topology.Topology) (out []peer) {
	add := func(name, adminAddress string) {
		if name != c.Name {
			out = append(out, peer{name, adminAddress})
		}
	}
	if c.Orchestrator {
		for _, o := range t.Orchestrators {
			add(o.Name, o.AdminAddress)
		}
		return out
	}
	isReplica := func(n *topology.Node) bool { return n != nil && n.Role == topology.Data && t.HasDataOn(n.Incarnation) }
	if self := t.Resolve(c.Name); isReplica(self) {
		for _, incarnation := range t.Witnesses(self.Incarnation) {
			if n := t.Node(incarnation); isReplica(n) {
				add(n.Name, n.AdminAddress)
			}
		}
	}
	return out
}

// check returns an error unless the peer is ready and has not announced that it stops. One that does not wait before it stops has
// no announcements, and answers anything else.
func (p peer) check(ctx context.Context, transport rpc.Transport) error {
	_, stopping, err := ask(ctx, transport, http.MethodGet, p.adminAddress, stoppingPath)
	if err != nil {
		return fmt.Errorf("%s does not answer: %w", p.name, err)
	}
	if stopping == announcement {
		return fmt.Errorf("%s is stopping", p.name)
	}
	status, text, err := ask(ctx, transport, http.MethodGet, p.adminAddress, "/readyz")
	if err != nil {
		return fmt.Errorf("%s does not answer: %w", p.name, err)
	}
	if status != http.StatusOK {
		return fmt.Errorf("%s is not ready: %s", p.name, cmp.Or(text, http.StatusText(status)))
	}
	return nil
}

// ask sends a request to an admin port. If the port refuses it or withholds the answer, as it does with admin_tls, ask repeats it with TLS.
func ask(ctx context.Context, transport rpc.Transport, method, address, path string) (status int, text string, _ error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) { return transport.Dial(ctx, address) }
	client := &http.Transport{DisableKeepAlives: true, DialContext: dial, DialTLSContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		conn, err := transport.Dial(ctx, address)
		if err != nil {
			return nil, err
		}
		return transport.Security.Client(ctx, conn, address)
	}}
	for _, scheme := range []string{"http", "https"} {
		request, err := http.NewRequestWithContext(ctx, method, (&url.URL{Scheme: scheme, Host: address, Path: path}).String(), nil)
		if err != nil {
			return 0, "", err
		}
		reply, err := client.RoundTrip(request)
		if err != nil {
			return 0, "", err
		}
		body, err := io.ReadAll(io.LimitReader(reply.Body, 1024))
		if err := errors.Join(err, reply.Body.Close()); err != nil {
			return 0, "", err
		}
		status, text = reply.StatusCode, strings.TrimSpace(string(body))
		withheld := status == http.StatusForbidden || text == admin.NotReady
		if !withheld || !transport.Security.Encrypts() {
			break
		}
	}
	return status, text, nil
}
