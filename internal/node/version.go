package node

import (
	"context"
	"fmt"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const (
	raiseTimeout = 5 * time.Second
	raisePause   = 300 * time.Millisecond
)

// awaitsVersion is why a node does not serve below topology.MinVersion.
var awaitsVersion = fmt.Sprintf("waits for the orchestrators to raise the cluster to version %d", topology.MinVersion)

// reachMinVersion asks the leader for topology.MinVersion until the cluster has it. The previous release raises the version only when
// it is asked to, and a roll restarts the leader last.
func (n *Node) reachMinVersion(run context.Context) {
	for logged := ""; n.fence.Topology().Version < topology.MinVersion; {
		err := n.askForMinVersion(run)
		if err != nil && err.Error() != logged && run.Err() == nil {
			logged = err.Error()
			n.cfg.Logger.Warn("this node "+awaitsVersion+`; see the upgrade step "run a cluster that is older than 38ca4c4f" in docs/CHANGELOG.md`, "reason", logged)
		}
		if !chans.Await(run, time.After(raisePause)) {
			return
		}
	}
}

func (n *Node) askForMinVersion(run context.Context) error {
	ctx, cancel := context.WithTimeout(run, raiseTimeout)
	defer cancel()
	request := &adminv1.RaiseLevelRequest{ClusterId: n.id.ClusterID, Level: uint32(topology.MinVersion)}
	resp, err := adminv1.NewControlServiceClient(n.leader).RaiseLevel(ctx, request)
	if err != nil {
		return err
	}
	return n.topologies.Refresh(ctx, resp.GetEpoch())
}
