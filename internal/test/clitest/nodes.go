package clitest

import (
	"context"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func (*Node) ListHints(context.Context, *adminv1.ListHintsRequest) (*adminv1.ListHintsResponse, error) {
	return &adminv1.ListHintsResponse{}, nil
}

func (*Node) GetRepairStatus(context.Context, *adminv1.GetRepairStatusRequest) (*adminv1.GetRepairStatusResponse, error) {
	return &adminv1.GetRepairStatusResponse{}, nil
}

// Hide has every process advertise an address that leads nowhere from here, as those of containers and
// of machines behind an SSH tunnel do.
func (f *Fake) Hide() {
	f.Mu.Lock()
	defer f.Mu.Unlock()
	free := loopback.Addresses(f.t, len(f.Mu.Topology.GetNodes())+len(f.Mu.Topology.GetOrchestrators()))
	f.Mu.hidden = map[string]string{}
	for i, n := range f.Mu.Topology.GetNodes() {
		f.Mu.hidden[free[i]], n.Address = n.GetAddress(), free[i]
	}
	for i, o := range f.Mu.Topology.GetOrchestrators() {
		i += len(f.Mu.Topology.GetNodes())
		f.Mu.hidden[free[i]], o.Address = o.GetAddress(), free[i]
	}
}

// find returns where a process is that advertises an address.
func (f *Fake) find(address string) (string, error) {
	f.Mu.Lock()
	defer f.Mu.Unlock()
	if at, ok := f.Mu.hidden[address]; ok {
		return at, nil
	}
	return "", kverror.Errorf(codes.NotFound, kverror.ReasonNoWay, "no process of the cluster has the address %q", address)
}
