package orchestrator

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// censusInterval is the pause between two censuses while the cluster is below topology.MaxVersion.
const censusInterval = time.Second

func raiseVersion(t *topology.Topology, to topology.Version) *topologyv1.Command {
	cmd := command(t, "cluster", t.ClusterID, fmt.Sprintf("has version %d: programs that do not support it are no longer admitted", to))
	cmd.Level = uint32(to)
	return cmd
}

// keepVersion raises the version of the cluster while this orchestrator leads, as soon as every process allows that.
func (o *Orchestrator) keepVersion(run context.Context) {
	for chans.Await(run, time.After(censusInterval)) {
		t := o.machine.topology()
		if t != nil && t.Version == o.cfg.Seams.version() {
			return
		}
		if t == nil || !o.leads() || !o.mayAllow(t) {
			continue
		}
		allowed := o.takeCensus(run, t, reachTimeout).allowedVersion()
		if allowed <= t.Version {
			continue
		}
		ctx, cancel := context.WithTimeout(run, o.proposeTimeout())
		// The command is for the epoch of the census, so it fails if another node has joined since.
		_, err := o.change(ctx, func(*clusterstate.State) (*topologyv1.Command, error) { return raiseVersion(t, allowed), nil })
		cancel()
		if err == nil {
			o.cfg.Logger.Info("the cluster has a new version", "version", allowed)
		}
	}
}

// mayAllow reports whether a census is worth its requests. A version can be held for days.
func (o *Orchestrator) mayAllow(t *topology.Topology) bool {
	if held := topology.Version(o.cfg.HoldVersion); held != 0 && held <= t.Version {
		return false
	}
	return !slices.ContainsFunc(running(t), func(n *topology.Node) bool {
		return topology.Version(o.health.of(n.Incarnation).status.GetLevel()) <= t.Version
	})
}

// allowedVersion returns the highest version that every process allows. It is 0 if one does not answer, because that one may have been
// downgraded.
func (c census) allowedVersion() topology.Version {
	allowed := uint32(topology.MaxVersion)
	for _, s := range c.nodes {
		allowed = min(allowed, s.GetLevel())
	}
	for _, s := range c.orchestrators {
		allowed = min(allowed, s.GetLevel())
		if held := s.GetHeldVersion(); held != 0 {
			allowed = min(allowed, held)
		}
	}
	return topology.Version(allowed)
}

// RaiseLevel raises nothing: this leader has raised the cluster to topology.MinVersion with its first command.
func (s controlService) RaiseLevel(_ context.Context, r *adminv1.RaiseLevelRequest) (*adminv1.RaiseLevelResponse, error) {
	if _, err := s.ofCluster(r.GetClusterId()); err != nil {
		return nil, err
	}
	t := s.o.machine.topology()
	if t.Version < topology.Version(r.GetLevel()) {
		return nil, kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "the cluster has version %d, and not yet %d", t.Version, r.GetLevel())
	}
	return &adminv1.RaiseLevelResponse{Epoch: t.Epoch}, nil
}
