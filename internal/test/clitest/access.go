package clitest

import (
	"context"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// access returns who may do what, decided with the rules of package topology.
func (f *Fake) access() (*topology.Topology, *topology.Access, error) {
	t, err := topology.FromProto(f.Mu.Topology)
	if err != nil {
		return nil, nil, err
	}
	return t, t.Access, nil
}

func (n *Node) GetAccess(context.Context, *adminv1.GetAccessRequest) (*adminv1.GetAccessResponse, error) {
	n.f.Mu.Lock()
	defer n.f.Mu.Unlock()
	if err := n.f.led(); err != nil {
		return nil, err
	}
	_, a, err := n.f.access()
	if err != nil {
		return nil, err
	}
	resp := &adminv1.GetAccessResponse{Access: &topologyv1.Access{}}
	if a != nil {
		resp.Access = a.Shown()
	}
	return resp, nil
}

func (n *Node) ChangeAccess(_ context.Context, r *adminv1.ChangeAccessRequest) (*adminv1.ChangeAccessResponse, error) {
	f := n.f
	f.Mu.Lock()
	defer f.Mu.Unlock()
	if err := f.led(); err != nil {
		return nil, err
	}
	t, _, err := f.access()
	if err != nil {
		return nil, err
	}
	const now = 1772366400000
	u, err := (&clusterstate.State{Topology: t}).UpdateAccess(r, now)
	if err != nil {
		return nil, err
	}
	resp := &adminv1.ChangeAccessResponse{Version: u.Next.Version, Epoch: t.Epoch, What: u.What, Warnings: u.Warnings}
	if !r.GetDryRun() && u.Change != nil {
		f.Mu.Topology.Epoch++
		resp.Epoch, f.Mu.Topology.Access = f.Mu.Topology.GetEpoch(), u.Next.Proto()
	}
	return resp, nil
}
