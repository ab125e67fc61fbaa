package clusterlink

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// peer is a connection to a node of a linked cluster. After a failure it leads to the next node. One goroutine uses it.
type peer struct {
	link   *topology.Link
	dial   rpc.Dialer
	turn   int
	client *client.Client
	conn   *grpc.ClientConn
}

var errOtherCluster = errors.New("another cluster answers at its endpoints, as after it was emptied or restored")

// connect returns the service of the peer. Its last report may be nil.
func (p *peer) connect(ctx context.Context, last *replicav1.LinkReport) (_ replicav1.ClusterLinkServiceClient, err error) {
	if p.client == nil {
		route, options := p.link.Route, []client.Option{client.WithDialer(p.dial)}
		if route.Authority != "" {
			roots := x509.NewCertPool()
			roots.AppendCertsFromPEM([]byte(route.Authority))
			options = append(options, client.WithTLS(&tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS13}), client.WithToken(route.Token))
		}
		endpoints := strings.Split(route.Endpoints, ",")
		if p.turn%2 == 1 { // not always, since an address of the peer's network may mean something else here
			endpoints = append(endpoints, last.GetAddresses()...)
		}
		if p.client, err = client.New(ctx, endpoints, options...); err != nil {
			return nil, err
		}
		var cluster string
		if p.conn, cluster, err = p.client.DialWithinNode(p.turn / 2); err == nil && cluster != p.link.Peer {
			err = errOtherCluster
		}
	}
	return replicav1.NewClusterLinkServiceClient(p.conn), err
}

// hangUp must be called after an error, and at the end.
func (p *peer) hangUp() {
	if p.conn != nil {
		p.conn.Close()
	}
	if p.client != nil {
		p.client.Close()
	}
	p.conn, p.client, p.turn = nil, nil, p.turn+1
}

// explain says what an error of the peer means, and what to do. cut is set if there was no answer.
func (p *peer) explain(err error) (problem string, cut bool) {
	switch e, l := kverror.AsError(err), p.link; {
	case errors.Is(err, client.ErrNotAllowed) || e.Refused():
		return fmt.Sprintf("%s refuses the link's user (%s): run kvctl link add again, which renews its right and its token", l.Name, e.Message), false
	case err == errOtherCluster || e.Reason == kverror.ReasonLinked:
		return fmt.Sprintf("in %s, %s%s", l.Name, e.Message, resetAdvice(l)), false
	case e.Code == codes.Unimplemented:
		return l.Name + " runs a version without links: upgrade it", false
	case errors.Is(err, client.ErrNoCluster) || e.Unconnected || e.Code == codes.DeadlineExceeded:
		return fmt.Sprintf("%s does not answer at %s", l.Name, l.Route.Endpoints), true
	default:
		return fmt.Sprintf("in %s: %s", l.Name, e.Message), false
	}
}
