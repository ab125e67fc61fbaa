package clusterstate

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// ProvisionKind says what a provisioner is to do.
type ProvisionKind uint8

// The kinds of provisions. Their numbers are those of the wire format.
const (
	// Launch: launch a node, which then registers.
	Launch ProvisionKind = iota + 1
	// End: end a node's process, and delete its disk.
	End
)

// String names a kind.
func (k ProvisionKind) String() string {
	return topology.Word("provision", k, []string{Launch: "launch", End: "end"})
}

// ProvisionState is the progress of a provision.
type ProvisionState uint8

// The states of a provision. Their numbers are those of the wire format.
const (
	// Wanted: the leader calls the provisioner until it succeeds.
	Wanted ProvisionState = iota + 1
	// Launched: the provisioner has succeeded, and the node has not registered yet.
	Launched
	// Provided: the node has registered, or has ended.
	Provided
	// Failed: the node did not register in time.
	Failed
)

// String names a state.
func (s ProvisionState) String() string {
	return topology.Word("provision-state", s, []string{Wanted: "wanted", Launched: "launched", Provided: "done", Failed: "failed"})
}

// Ended reports whether the state is final.
func (s ProvisionState) Ended() bool { return s == Provided || s == Failed }

// Provision is a request to launch or end a node. The orchestrators agree on it before the leader
// calls the provisioner, so that the next leader continues with the same name.
type Provision struct {
	ID    uint64
	Kind  ProvisionKind
	State ProvisionState
	// Node is the node's name. Names of launched nodes are never reused.
	Node, Zone string
	// Incarnation is the one that has registered, or that is to end, or 0.
	Incarnation uint64
	// Replaces is the incarnation that a launched node is to replace, or 0.
	Replaces uint64
	// Why says for people what it is for.
	Why string
	// AtMillis is when it was requested, ChangedMillis when its state changed last, in milliseconds
	// since 1970.
	AtMillis, ChangedMillis int64
	// Failures is how often the provisioner has failed, Problem its last error.
	Failures int
	Problem  string
}

// maxProvided is how many provisions that have ended are kept, maxProblemBytes how much of a
// provisioner's error.
const (
	maxProvided     = 200
	maxProblemBytes = 500
)

// Provision returns the provision of an identifier, or nil.
func (s *State) Provision(id uint64) *Provision {
	return find(s.Provisions, func(p Provision) bool { return p.ID == id })
}

// askProvision adds a provision. It names the node to launch, so that no two get the same name.
func (d *draft) askProvision(pb *topologyv1.AskProvision, atMillis int64) error {
	p := provisionFromProto(pb.GetProvision())
	switch p.Kind {
	case Launch:
		if err := topology.CheckName("zone", p.Zone); err != nil {
			return topology.Refuse(topology.Invalid, "BAD_NAME", err.Error(), "name", p.Zone)
		}
		d.lastNodeNumber = max(d.lastNodeNumber, d.greatestNodeNumber()) + 1
		p.Node, p.Incarnation = nodePrefix+strconv.FormatUint(d.lastNodeNumber, 10), 0
	case End:
		if slices.ContainsFunc(d.Provisions, func(o Provision) bool { return o.Kind == End && o.Node == p.Node && o.Incarnation == p.Incarnation }) {
			return nil
		}
		if p.Incarnation != 0 && d.Topology.HasDataOn(p.Incarnation) && !mutant.On("end-before-whole") {
			return topology.Refuse(topology.Precondition, "NODE_HAS_SLOTS", fmt.Sprintf("node %s, #%d, has slots: move them to other nodes first", p.Node, p.Incarnation), "incarnation", p.Incarnation)
		}
	default:
		return topology.Refuse(topology.Invalid, "BAD_PROVISION", fmt.Sprintf("a provision is a launch or an end, not %s", p.Kind))
	}
	d.nextProvision++
	p.ID, p.State, p.AtMillis, p.ChangedMillis, p.Failures, p.Problem = d.nextProvision, Wanted, atMillis, atMillis, 0, ""
	d.Provisions = append(d.Provisions, p)
	d.noted = true
	d.forgetProvided(p.ID)
	return nil
}

// nodePrefix begins the names of launched nodes.
const nodePrefix = "node"

// greatestNodeNumber returns the greatest number in a node's name.
func (d *draft) greatestNodeNumber() (most uint64) {
	for _, n := range d.Topology.Nodes {
		most = max(most, nodeNumber(n.Name))
	}
	return most
}

// nodeNumber returns the number in a name such as node4, or 0.
func nodeNumber(name string) uint64 {
	digits, ok := strings.CutPrefix(name, nodePrefix)
	if k, err := strconv.ParseUint(digits, 10, 32); ok && err == nil {
		return k
	}
	return 0
}

// LaunchedName reports whether a name has the form of those that launched nodes get.
func LaunchedName(name string) bool { return nodeNumber(name) > 0 }

// steerProvision records the progress of a provision. One that has ended does not change again.
func (d *draft) steerProvision(pb *topologyv1.SteerProvision, atMillis int64) error {
	p := d.Provision(pb.GetId())
	if p == nil {
		return topology.Refuse(topology.NotFound, "PROVISION_NOT_FOUND", fmt.Sprintf("there is no provision %d", pb.GetId()), "provision", pb.GetId())
	}
	next := ProvisionState(pb.GetState())
	if p.State.Ended() || next < p.State || next == Launched && p.Kind != Launch || next > Failed {
		return topology.Refuse(topology.Conflict, "PROVISION_STATE", fmt.Sprintf("provision %d is %s and cannot become %s", p.ID, p.State, next), "provision", p.ID)
	}
	if p.State != next {
		p.State, p.ChangedMillis = next, atMillis
	}
	if p.Kind == Launch {
		p.Incarnation = pb.GetIncarnation()
	}
	p.Failures, p.Problem = int(pb.GetFailures()), pb.GetProblem()[:min(len(pb.GetProblem()), maxProblemBytes)]
	d.noted = true
	d.forgetProvided(p.ID)
	return nil
}

// forgetProvided forgets the oldest provisions that have ended if there are too many, except for the one with the identifier keep.
func (d *draft) forgetProvided(keep uint64) {
	ended := count(d.Provisions, func(p Provision) bool { return p.State.Ended() })
	d.Provisions = slices.DeleteFunc(d.Provisions, func(p Provision) bool {
		if ended <= maxProvided || !p.State.Ended() || p.ID == keep {
			return false
		}
		ended--
		return true
	})
}

// noteScaling records a decision to have more nodes, or fewer.
func (d *draft) noteScaling(up bool, atMillis int64) {
	if up {
		d.ScaledUpMillis = atMillis
	} else {
		d.ScaledDownMillis = atMillis
	}
	d.noted = true
}

// Proto converts a provision to its wire form.
func (p Provision) Proto() *topologyv1.Provision {
	return &topologyv1.Provision{
		Id: p.ID, Kind: topologyv1.Provision_Kind(p.Kind), State: topologyv1.Provision_State(p.State), Node: p.Node, Zone: p.Zone,
		Incarnation: p.Incarnation, Replaces: p.Replaces, Why: p.Why, AtMs: uint64(p.AtMillis), ChangedMs: uint64(p.ChangedMillis),
		Failures: uint32(p.Failures), Problem: p.Problem,
	}
}

func provisionFromProto(pb *topologyv1.Provision) Provision {
	return Provision{
		ID: pb.GetId(), Kind: ProvisionKind(pb.GetKind()), State: ProvisionState(pb.GetState()), Node: pb.GetNode(), Zone: pb.GetZone(),
		Incarnation: pb.GetIncarnation(), Replaces: pb.GetReplaces(), Why: pb.GetWhy(), AtMillis: int64(pb.GetAtMs()), ChangedMillis: int64(pb.GetChangedMs()),
		Failures: int(pb.GetFailures()), Problem: pb.GetProblem(),
	}
}
