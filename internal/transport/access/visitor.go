package access

import (
	"context"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Visitor is somebody who looks at the console of the admin port. Its answers follow from the topology in use, so a right that is
// taken away is gone for a page that is open.
type Visitor struct {
	caller *Caller
	// unknown is set if the port does not ask who comes.
	unknown bool
}

// Visitor returns who makes a request that Admit has let through.
func (g *Guard) Visitor(ctx context.Context) Visitor { return Visitor{caller: g.caller(ctx, "")} }

// Anonymous returns a visitor of a port that does not ask who comes. It may do everything unless the cluster checks rights, and
// else nothing.
func (g *Guard) Anonymous(address string) Visitor {
	c := &Caller{guard: g, shown: &Who{Address: address}, trusted: true}
	c.last.Store(&cachedRights{})
	return Visitor{caller: c, unknown: true}
}

// Name returns the name of the user, or "".
func (v Visitor) Name() string { return v.caller.Who().User }

// May returns why the visitor lacks a right for a namespace, or nil. Without a right it asks whether the cluster knows the visitor.
// Pages ask every second, so a refusal is not noted.
func (v Visitor) May(namespace string, want topology.Rights) error {
	switch t := v.caller.guard.cfg.Topology(); {
	case t == nil:
		return kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "this process has no topology yet: it waits for an orchestrator")
	case !v.caller.enforced(t):
		return nil
	case v.unknown:
		return kverror.Errorf(codes.Unauthenticated, kverror.ReasonNotKnown,
			"the cluster checks permissions, but this port does not ask who you are: run kvctl console, or set admin_tls to on")
	case want == 0:
		return v.caller.allowed(t, need{callers: knownUsers}, "")
	default:
		return v.caller.allowed(t, need{callers: withRight, right: want}, namespace)
	}
}

// Sees reports whether the visitor may know of a namespace.
func (v Visitor) Sees(namespace string) bool {
	t := v.caller.guard.cfg.Topology()
	return t != nil && (!v.caller.enforced(t) || !v.unknown && v.caller.rights(t, namespace) != 0)
}

// Begin is Caller.Begin for a request that the process makes for the visitor.
// REQUIRES: May has returned nil.
func (v Visitor) Begin(call *kvv1.SessionCall) (done func(error), _ error) {
	return v.caller.Begin(v.caller.guard.cfg.Topology(), call)
}
