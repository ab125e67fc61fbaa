package orchestrator

import (
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// view is what the leader knows about the nodes when it decides.
type view struct {
	// state is a node's health, which is unspecified until it has been probed.
	state func(incarnation uint64) topologyv1.NodeHealth_State
	// status is the last status that a node has reported, or nil. An old status is safe to use: the
	// epoch of an incarnation only grows, and complete fillings stay complete.
	status func(incarnation uint64) *adminv1.NodeStatus
	// reason explains the state for people, or says what is unusual about a healthy node.
	reason func(incarnation uint64) string
	// down is how long a node has been unhealthy.
	down func(incarnation uint64) time.Duration
	// grace is how much longer no node is considered dead. See the function grace.
	grace time.Duration
	// fresh reports whether a node's last status is recent.
	fresh func(incarnation uint64) bool
	// held returns how much vnodes hold, or nil while that is not known.
	held func() placement.Holdings
	// copies is what this leader remembers about the copies on reporting nodes, or nil.
	copies *copyWatch
	// nowMillis is milliseconds since 1970.
	nowMillis int64
	// provisions is set if there is a provisioner. The nodes that it launches have launchTimeout to
	// register.
	provisions    bool
	launchTimeout time.Duration
	// orchestrators are those that the topology should list, or nil if they are not known.
	orchestrators []topology.Orchestrator
	// operated is set if the provisioner is a provision.Operator.
	operated bool
}

// fixed reports whether the platform runs a node by itself, and would start it again if it were ended.
func (v view) fixed(name string) bool { return v.operated && !clusterstate.LaunchedName(name) }

// unhealthySourceWait is how long a move waits for an unhealthy node that the slot moves away from. A restart
// takes less time, and the new node keeps what it has copied.
const unhealthySourceWait = 20 * time.Second

// gone reports whether moves no longer wait for a node: it was removed, another data directory has
// replaced it, or it has been unhealthy for longer than unhealthySourceWait.
func (v view) gone(t *topology.Topology, incarnation uint64) bool {
	return t.Node(incarnation) == nil || successor(t, incarnation, v) != nil || v.unhealthy(incarnation) && v.down(incarnation) > unhealthySourceWait
}

func (v view) healthy(incarnation uint64) bool {
	return v.state(incarnation) == topologyv1.NodeHealth_STATE_HEALTHY
}

func (v view) unhealthy(incarnation uint64) bool {
	return v.state(incarnation) == topologyv1.NodeHealth_STATE_UNHEALTHY
}

func (v view) epoch(incarnation uint64) uint64 { return v.status(incarnation).GetEpoch() }
