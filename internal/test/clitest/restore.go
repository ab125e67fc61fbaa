package clitest

import (
	"context"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

func (f *Fake) restore(r *kvv1.RestoreRequest) error {
	if _, err := f.namespace(r.GetNamespace()); err != nil {
		return err
	}
	if f.Mu.Restores != nil {
		if *f.Mu.Restores == 0 {
			return kverror.Errorf(codes.FailedPrecondition, "LOST", "the connection is lost")
		}
		*f.Mu.Restores--
	}
	if f.Mu.Records[r.GetNamespace()] == nil {
		f.Mu.Records[r.GetNamespace()] = map[string]*kvv1.ScanRecord{}
	}
	for _, rec := range r.GetRecords() {
		f.Mu.Records[r.GetNamespace()][string(rec.GetKey())] = rec
	}
	return nil
}

func (n *Node) RenameNamespace(_ context.Context, r *adminv1.RenameNamespaceRequest) (*adminv1.RenameNamespaceResponse, error) {
	f := n.f
	f.Mu.Lock()
	defer f.Mu.Unlock()
	ns, err := f.namespace(r.GetName())
	if err != nil {
		return nil, err
	}
	if other, err := f.namespace(r.GetTo()); err == nil {
		if !r.GetSwap() {
			return nil, &topology.Refusal{Kind: topology.Exists, Reason: "NAMESPACE_EXISTS", Message: "it exists"}
		}
		other.Name = r.GetName()
	}
	ns.Name = r.GetTo()
	f.Mu.Records[r.GetName()], f.Mu.Records[r.GetTo()] = f.Mu.Records[r.GetTo()], f.Mu.Records[r.GetName()]
	f.Mu.Topology.Epoch++
	return &adminv1.RenameNamespaceResponse{Epoch: f.Mu.Topology.GetEpoch()}, nil
}

func (n *Node) GetLogins(context.Context, *adminv1.GetLoginsRequest) (*adminv1.GetLoginsResponse, error) {
	n.f.Mu.Lock()
	defer n.f.Mu.Unlock()
	_, a, err := n.f.access()
	return &adminv1.GetLoginsResponse{Users: a.Logins()}, err
}
