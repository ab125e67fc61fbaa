package clusterlink

import (
	"context"
	"encoding/pem"
	"net"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

func TestAWrongCertificateIsNoCut(t *testing.T) {
	server := httptest.NewUnstartedServer(nil)
	server.EnableHTTP2 = true
	server.StartTLS()
	defer server.Close()
	authority := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	p := &peer{link: &topology.Link{Name: "us", Route: topology.Route{Endpoints: "balancer:7400", Authority: string(authority)}}}
	p.minSilence, p.dialer = maxSilence, func(ctx context.Context, _ string) (net.Conn, error) {
		return rpc.NetDialer(ctx, server.Listener.Addr().String())
	}
	if problem, cut := p.explain(p.connect(t.Context(), nil)); cut || !strings.Contains(problem, "a certificate that is not for balancer") {
		t.Errorf("cut: %t, %s", cut, problem)
	}
}

func TestStoredProgressThatMayBeFalse(t *testing.T) {
	for _, tc := range []struct {
		address, authority string
		identified, want   bool
	}{
		{address: "same:1", want: true},
		{address: "same:1", identified: true},
		{address: "same:1", authority: "TLS"},
		{address: "other:1"},
	} {
		l := topology.Link{ID: 1, Route: topology.Route{Authority: tc.authority}}
		p := &replicav1.LinkProgress{Identified: tc.identified, Report: &replicav1.LinkReport{Addresses: []string{tc.address}}}
		s := state{LinkState: &replicav1.LinkState{Links: map[uint64]*replicav1.LinkProgress{1: p}}, t: &topology.Topology{Nodes: []topology.Node{{Address: "same:1"}}}}
		if got := s.mayBeFalse(&l); got != tc.want {
			t.Errorf("%+v: got %t", tc, got)
		}
	}
}
