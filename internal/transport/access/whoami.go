package access

import (
	"context"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Service serves adminv1.AccessService.
type Service struct {
	adminv1.UnimplementedAccessServiceServer
	guard *Guard
}

// Service returns the service that tells callers who they are.
func (g *Guard) Service() Service { return Service{guard: g} }

// WhoAmI implements adminv1.AccessServiceServer.
func (s Service) WhoAmI(ctx context.Context, _ *adminv1.WhoAmIRequest) (*adminv1.WhoAmIResponse, error) {
	t := s.guard.cfg.Topology()
	if t == nil {
		return nil, kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "this process has no topology yet")
	}
	c := s.guard.caller(ctx, adminv1.AccessService_WhoAmI_FullMethodName)
	now := c.authorization(t)
	if now.err != nil && kverror.AsError(now.err).Reason != kverror.ReasonNotKnown {
		return nil, now.err
	}
	resp := &adminv1.WhoAmIResponse{User: now.who.User, Process: now.who.Process, Known: now.err == nil, Mode: topologyv1.AccessMode(t.Settings.Access)}
	if now.rights == nil {
		return resp, nil
	}
	all := now.rights.In(0)
	if all != 0 {
		resp.Grants = append(resp.Grants, grant("*", all))
	}
	for i := range t.Namespaces {
		ns := &t.Namespaces[i]
		if own := now.rights.In(ns.ID) &^ all; own != 0 {
			resp.Grants = append(resp.Grants, grant(ns.Name, own))
		}
	}
	return resp, nil
}

func grant(namespace string, rights topology.Rights) *adminv1.NamedGrant {
	return &adminv1.NamedGrant{Namespace: namespace, Rights: rights.Proto()}
}
