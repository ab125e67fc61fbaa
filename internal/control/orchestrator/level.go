package orchestrator

import (
	"context"
	"errors"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// errHasLevel means that the level has been raised already.
var errHasLevel = errors.New("the cluster has that level")

func (s controlService) RaiseLevel(ctx context.Context, r *adminv1.RaiseLevelRequest) (*adminv1.RaiseLevelResponse, error) {
	if _, err := s.ofCluster(r.GetClusterId()); err != nil {
		return nil, err
	}
	level, epoch := topology.Level(r.GetLevel()), uint64(0)
	if level > topology.Supported {
		return nil, kverror.Errorf(codes.FailedPrecondition, kverror.ReasonOlderSoftware, "this needs newer software on every node and orchestrator: upgrade %s first", s.o.cfg.Name)
	}
	a, err := s.o.change(ctx, func(state *clusterstate.State) (*topologyv1.Command, error) {
		t := state.Topology
		if epoch = t.Epoch; t.Level >= level {
			return nil, errHasLevel
		}
		what := "transactions"
		if level == topology.LevelRedo {
			what = "large commands"
		}
		cmd := command(t, "cluster", t.ClusterID, what+" are in use: older versions are no longer admitted")
		cmd.Level = r.GetLevel()
		return cmd, nil
	})
	switch {
	case err == errHasLevel:
		return &adminv1.RaiseLevelResponse{Epoch: epoch}, nil
	case err != nil:
		return nil, err
	}
	return &adminv1.RaiseLevelResponse{Epoch: a.result.Epoch}, nil
}

// allHaveLevel returns an error if a command uses something for the first time that a process would misunderstand, or if nothing is
// known of one.
func (o *Orchestrator) allHaveLevel(ctx context.Context, t *topology.Topology, cmd *topologyv1.Command) error {
	level := topology.Level(cmd.GetLevel())
	if level <= t.Level {
		return nil // all had it then, and RegisterNode has let no other node in since
	}
	what := "this needs"
	switch level {
	case topology.LevelTransactions:
		what = "transactions need"
	case topology.LevelFeed:
		what = "feeds need"
	case topology.LevelPartitions:
		what = "partitions need"
	case topology.LevelRegions:
		what = "links and regions need"
	case topology.LevelRedo:
		what = "large commands need"
	case topology.LevelChains:
		what = "--one-round-trip and --proposer-region need"
	case topology.LevelLimits:
		what = "limits of namespaces need"
	case topology.LevelCopier:
		what = "standbys need"
	case topology.LevelPinned:
		what = "conversions need"
	case topology.LevelReadOnly:
		what = "read-only namespaces need"
	}
	return o.allSupport(ctx, t, what, func(s processStatus) bool { return s.GetLevel() >= cmd.GetLevel() })
}
