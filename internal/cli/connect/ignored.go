package connect

import (
	"context"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// refuseIgnored refuses a request with settings of a namespace that the leader would ignore, because it is of the first release.
// Later leaders know GetAccess.
func (c *Connection) refuseIgnored(ctx context.Context, request any) error {
	r, ok := request.(interface {
		GetSettings() *adminv1.NamespaceSettings
	})
	if !ok {
		return nil
	}
	var setting string
	switch s := r.GetSettings(); {
	case s.GetMaxBytes() > 0 || s.GetMaxRatePerNode() > 0 || s.GetEvict():
		return c.needLevel(ctx, topology.LevelLimits, "limits of namespaces")
	case s.GetOneRoundTrip() || s.GetProposerRegion() != "":
		return c.needLevel(ctx, topology.LevelChains, "--one-round-trip and --proposer-region")
	case s.GetReadOnly():
		return c.needLevel(ctx, topology.LevelReadOnly, "read-only namespaces")
	case s.GetPartition() != "" && s.GetPartition() != "key":
		return c.needLevel(ctx, topology.LevelPartitions, "partitions")
	case s.GetFeedMs() > 0: // a leader that knows feeds knows the others, too
		return c.needLevel(ctx, topology.LevelFeed, "feeds")
	case s.GetConditional():
		setting = "conditional namespaces"
	case s.GetAudit() > topologyv1.AuditMode_AUDIT_MODE_UNSPECIFIED:
		setting = "audit logs"
	default:
		return nil
	}
	if _, err := c.Leader().GetAccess(ctx, &adminv1.GetAccessRequest{}); err != nil && kverror.AsError(err).Code == codes.Unimplemented {
		return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonOlderSoftware,
			"the cluster runs an older version of Kvasir, which does not know %s: upgrade all of its processes first", setting)
	}
	return nil
}

// needLevel returns an error if an orchestrator is too old to know a feature. As the leader it would make the change without that.
func (c *Connection) needLevel(ctx context.Context, level topology.Level, feature string) error {
	status, _ := c.Leader().GetClusterStatus(ctx, &adminv1.GetClusterStatusRequest{}) // the request itself reports what fails
	for _, o := range status.GetOrchestrators() {
		if o.GetStatus() != nil && topology.Level(o.GetStatus().GetLevel()) < level {
			return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonOlderSoftware,
				"%s runs an older version of Kvasir, which does not know %s: upgrade all processes of the cluster first", o.GetName(), feature)
		}
	}
	return nil
}
