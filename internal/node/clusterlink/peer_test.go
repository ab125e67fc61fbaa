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

func TestAPeerThatMayHearItself(t *testing.T) {
	for _, tc := range []struct {
		cluster, address, authority string
		believed                    bool
	}{{"", "same:1", "", false}, {"us", "same:1", "", true}, {"", "other:1", "", true}, {"", "same:1", "TLS", true}} {
		l, p := topology.Link{ID: 1, Sends: true, Route: topology.Route{Authority: tc.authority}}, &replicav1.LinkProgress{}
		s := state{LinkState: &replicav1.LinkState{Term: 1, Links: map[uint64]*replicav1.LinkProgress{1: p}}, t: &topology.Topology{Nodes: []topology.Node{{Address: "same:1"}}}}
		err := s.hear(&l, &replicav1.LinkReport{ClusterId: tc.cluster, Addresses: []string{tc.address}, Term: 1, PeerTerm: 1, Complete: 9})
		if err != nil || (p.Acknowledged == 9) != tc.believed {
			t.Errorf("%+v: acknowledged up to %d: %v", tc, p.Acknowledged, err)
		}
	}
}
