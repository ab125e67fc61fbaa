package access

import (
	"context"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// Admit decides what somebody may see at the admin port: see admin.Server. All users that the cluster knows may see metrics and
// targets. Series that name a namespace are only for those who have a right to it, and series that name a user for those who
// may operate the cluster.
func (g *Guard) Admit(ctx context.Context, path string, operate bool) (func(label, value string) bool, error) {
	t, c, n := g.cfg.Topology(), g.caller(ctx, path), need{callers: knownUsers}
	if operate {
		n = need{callers: withRight, right: topology.Operate}
	}
	if err := g.check(c, t, n, use{method: path}); err != nil {
		return nil, err
	}
	g.noteLogin(ctx, c, t)
	if !c.enforced(t) || c.rights(t, "")&topology.Operate != 0 {
		return nil, nil
	}
	return func(label, value string) bool {
		switch label {
		case "namespace":
			return c.rights(t, value)&topology.OfNamespace != 0
		case "user":
			return value == c.Who().User
		}
		return true
	}, nil
}
