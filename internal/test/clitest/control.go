package clitest

import (
	"context"
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/console/display"
	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// The fake's control services decide with the real rules of package topology.

func (f *Fake) led() error {
	if !f.Mu.Controlled {
		return kverror.Errorf(codes.Unavailable, kverror.ReasonNoLeader, "no orchestrator can be reached")
	}
	return nil
}

// decide makes a change of a namespace with the rules of package topology.
func (f *Fake) decide(name string, s *adminv1.NamespaceSettings, rule func(*topology.Topology, topology.NamespaceSettings) (topology.Namespace, []string, error)) (*topologyv1.Namespace, uint64, []string, error) {
	t, err := topology.FromProto(f.Mu.Topology)
	if err != nil {
		return nil, 0, nil, err
	}
	ns, warnings, err := rule(t, settingsOf(s))
	if err != nil {
		return nil, 0, nil, err
	}
	f.Mu.Topology.Epoch++
	ns.ChangedEpoch = f.Mu.Topology.GetEpoch()
	if ns.ID == 0 {
		ns.ID = uint32(len(t.Namespaces) + 1)
	}
	i := slices.IndexFunc(f.Mu.Topology.GetNamespaces(), func(o *topologyv1.Namespace) bool { return o.GetName() == name })
	if i < 0 {
		f.Mu.Topology.Namespaces = append(f.Mu.Topology.Namespaces, ns.Proto())
	} else {
		f.Mu.Topology.Namespaces[i] = ns.Proto()
	}
	return ns.Proto(), f.Mu.Topology.GetEpoch(), warnings, nil
}

func settingsOf(s *adminv1.NamespaceSettings) (out topology.NamespaceSettings) {
	if s.N != nil {
		out.N = new(int(s.GetN()))
	}
	out.W, out.R, out.RepairChance, out.Hints, out.Conditional = s.WriteQuorum, s.ReadQuorum, s.RepairChance, s.Hints, s.Conditional
	if s.ReadRepair != nil {
		out.ReadRepair = new(topology.ReadRepair(s.GetReadRepair()))
	}
	if s.TtlMs != nil {
		out.TTL = new(display.Millis(s.GetTtlMs()))
	}
	return out
}

func (n *Node) CreateNamespace(_ context.Context, r *adminv1.CreateNamespaceRequest) (*adminv1.CreateNamespaceResponse, error) {
	n.f.Mu.Lock()
	defer n.f.Mu.Unlock()
	if err := n.f.led(); err != nil {
		return nil, err
	}
	ns, epoch, warnings, err := n.f.decide(r.GetName(), r.GetSettings(), func(t *topology.Topology, s topology.NamespaceSettings) (topology.Namespace, []string, error) {
		return t.NewNamespace(r.GetName(), s)
	})
	return &adminv1.CreateNamespaceResponse{Namespace: ns, Epoch: epoch, Warnings: warnings}, err
}

func (n *Node) UpdateNamespace(_ context.Context, r *adminv1.UpdateNamespaceRequest) (*adminv1.UpdateNamespaceResponse, error) {
	n.f.Mu.Lock()
	defer n.f.Mu.Unlock()
	if err := n.f.led(); err != nil {
		return nil, err
	}
	if old, err := n.f.namespace(r.GetName()); err == nil && r.GetIfChangedEpoch() != 0 && r.GetIfChangedEpoch() != old.GetChangedEpoch() {
		return nil, &topology.Refusal{Kind: topology.Conflict, Reason: "EPOCH_CHANGED", Message: "the namespace was changed by somebody else"}
	}
	var before, wanted topology.Namespace
	ns, epoch, warnings, err := n.f.decide(r.GetName(), r.GetSettings(), func(t *topology.Topology, s topology.NamespaceSettings) (topology.Namespace, []string, error) {
		ns, w, warnings, err := t.ChangedNamespace(r.GetName(), s, false)
		if before, wanted = ns, w; w.N == ns.N {
			ns = w // that operation ends at once here
		}
		return ns, warnings, err
	})
	resp := &adminv1.UpdateNamespaceResponse{Namespace: ns, Epoch: epoch, Warnings: warnings}
	switch {
	case err != nil:
	case wanted.N != before.N:
		resp.Operation = &topologyv1.Operation{Id: 1, Kind: "replicas", FromN: ns.GetN(), TargetN: uint32(wanted.N)}
	case wanted.W != before.W || wanted.R != before.R:
		resp.Operation = &topologyv1.Operation{
			Id: 1, Kind: "quorums", FromWriteQuorum: before.W.String(), FromReadQuorum: before.R.String(),
			TargetWriteQuorum: wanted.W.String(), TargetReadQuorum: wanted.R.String(),
		}
	}
	return resp, err
}

// UpdateSettings takes the settings over to all nodes.
func (n *Node) UpdateSettings(_ context.Context, r *adminv1.UpdateSettingsRequest) (*adminv1.UpdateSettingsResponse, error) {
	f := n.f
	f.Mu.Lock()
	defer f.Mu.Unlock()
	if err := f.led(); err != nil {
		return nil, err
	}
	t, err := topology.FromProto(f.Mu.Topology)
	if err != nil {
		return nil, err
	}
	before := f.Mu.Settings[len(f.Mu.Settings)-1]
	if v := r.GetIfVersion(); v != 0 && v != t.Settings.Version {
		return nil, &topology.Refusal{Kind: topology.Conflict, Reason: "SETTINGS_CHANGED", Message: "the settings were changed by somebody else"}
	}
	next, err := t.SettingsWith(r.GetValues())
	if v := r.GetRollbackTo(); v != 0 && err == nil {
		if v > uint64(len(f.Mu.Settings)) {
			return nil, &topology.Refusal{Kind: topology.NotFound, Reason: "SETTINGS_VERSION_NOT_FOUND", Message: "there is no such version of the settings"}
		}
		next = clusterstate.SettingsVersionFromProto(f.Mu.Settings[v-1]).Settings
	}
	var warnings []string
	if err == nil {
		warnings, err = t.CheckSettings(next)
	}
	if err != nil {
		return nil, &topology.Refusal{Kind: topology.Invalid, Reason: "BAD_SETTINGS", Message: err.Error()}
	}
	changes := topology.DiffSettings(t.Settings, next)
	if len(changes) == 0 {
		return &adminv1.UpdateSettingsResponse{Before: before, After: before}, nil
	}
	next.Version = t.Settings.Version + 1
	after := &topologyv1.SettingsVersion{Settings: next.Proto(), AtMs: before.GetAtMs() + 60_000, What: topology.DescribeChanges(changes)}
	if !r.GetDryRun() {
		f.Mu.Topology.Epoch++
		f.Mu.Topology.Settings, after.Epoch = next.Proto(), f.Mu.Topology.GetEpoch()
		f.Mu.Settings = append(f.Mu.Settings, after)
		for _, s := range f.Mu.Status {
			s.Epoch, s.SettingsHash = after.GetEpoch(), next.Hash()
		}
	}
	return &adminv1.UpdateSettingsResponse{Before: before, After: after, Warnings: warnings}, nil
}

func (n *Node) ListSettings(context.Context, *adminv1.ListSettingsRequest) (*adminv1.ListSettingsResponse, error) {
	n.f.Mu.Lock()
	defer n.f.Mu.Unlock()
	if err := n.f.led(); err != nil {
		return nil, err
	}
	return &adminv1.ListSettingsResponse{Versions: slices.Clone(n.f.Mu.Settings)}, nil
}

func (n *Node) DropNamespace(_ context.Context, r *adminv1.DropNamespaceRequest) (*adminv1.DropNamespaceResponse, error) {
	n.f.Mu.Lock()
	defer n.f.Mu.Unlock()
	t, err := topology.FromProto(n.f.Mu.Topology)
	if err != nil {
		return nil, err
	}
	if _, err := t.DroppableNamespace(r.GetName()); err != nil {
		return nil, err
	}
	n.f.Mu.Topology.Epoch++
	n.f.Mu.Topology.Namespaces = slices.DeleteFunc(n.f.Mu.Topology.Namespaces, func(o *topologyv1.Namespace) bool { return o.GetName() == r.GetName() })
	return &adminv1.DropNamespaceResponse{Epoch: n.f.Mu.Topology.GetEpoch()}, nil
}

func (n *Node) ListOperations(_ context.Context, r *adminv1.ListOperationsRequest) (*adminv1.ListOperationsResponse, error) {
	f := n.f
	f.Mu.Lock()
	defer f.Mu.Unlock()
	resp := &adminv1.ListOperationsResponse{Backup: f.Mu.Scheduled}
	for _, o := range f.Mu.Operations {
		if r.GetId() != 0 && o.GetOperation().GetId() != r.GetId() {
			continue
		}
		resp.Operations = append(resp.Operations, proto.CloneOf(o))
		switch op := o.GetOperation(); {
		case r.GetId() == 0:
		case op.GetState() == topologyv1.Operation_STATE_RUNNING:
			op.State, op.EndedMs, op.MovedBytes, op.MovedRecords = topologyv1.Operation_STATE_DONE, op.GetStartedMs()+61_000, 5<<20, 1234
			for _, m := range op.GetMoves() {
				m.Done = true
			}
		case op.GetState() == topologyv1.Operation_STATE_ABORTING:
			op.State, op.EndedMs = topologyv1.Operation_STATE_ABORTED, op.GetStartedMs()+2000
		}
	}
	for id, o := range f.Mu.Backups {
		if r.GetId() == 0 || id == r.GetId() {
			resp.Backups = append(resp.Backups, o)
		}
	}
	if r.GetId() != 0 && len(resp.Operations)+len(resp.Backups) == 0 {
		return nil, kverror.Errorf(codes.NotFound, "OPERATION_NOT_FOUND", "there is no operation %d, or it ended long ago", r.GetId())
	}
	return resp, nil
}

func (n *Node) ReportOperation(_ context.Context, r *adminv1.ReportOperationRequest) (*adminv1.ReportOperationResponse, error) {
	f := n.f
	f.Mu.Lock()
	defer f.Mu.Unlock()
	if f.Mu.Backups == nil {
		f.Mu.Backups = map[uint64]*adminv1.ObservedOperation{}
	}
	op := r.GetOperation()
	f.Mu.Backups[op.GetOperation().GetId()] = op
	state := op.GetOperation().GetState()
	if len(f.Mu.Wanted) > 0 {
		state, f.Mu.Wanted = f.Mu.Wanted[0], f.Mu.Wanted[1:]
	}
	return &adminv1.ReportOperationResponse{State: state}, nil
}

// GetHotKeys says that a key of everybody's has 10 reads a second for each node, and one of
// the node's own 5 writes.
func (n *Node) GetHotKeys(context.Context, *adminv1.GetHotKeysRequest) (*adminv1.GetHotKeysResponse, error) {
	return &adminv1.GetHotKeysResponse{PerSecond: 100, WindowMs: 10_000, Keys: []*adminv1.HotKey{
		{NamespaceId: 1, Key: []byte("front page"), KeyBytes: 10, ReadsPerSecond: 10},
		{NamespaceId: 1, Key: fmt.Append(nil, "counter of #", n.incarnation), KeyBytes: 1000, WritesPerSecond: 5},
	}}, nil
}

func (n *Node) GetClusterStatus(context.Context, *adminv1.GetClusterStatusRequest) (*adminv1.GetClusterStatusResponse, error) {
	f := n.f
	f.Mu.Lock()
	defer f.Mu.Unlock()
	if f.Mu.Rolling.OnLook != nil {
		defer f.Mu.Rolling.OnLook()
	}
	resp := &adminv1.GetClusterStatusResponse{Topology: proto.CloneOf(f.Mu.Topology), AnsweredBy: "node1", ControlPlaneAvailable: f.Mu.Controlled}
	for _, node := range f.Mu.Topology.GetNodes() {
		on := &adminv1.ObservedNode{
			Health: proto.CloneOf(f.Mu.Health[node.GetIncarnation()]), Status: proto.CloneOf(f.Mu.Status[node.GetIncarnation()]),
		}
		if on.GetHealth().GetState() == topologyv1.NodeHealth_STATE_UNHEALTHY && f.Mu.Controlled {
			on.Gossip = "dead"
			on.Checks = []*adminv1.HealthCheck{{AgeMs: 61_000, TookMs: 2, Passed: true, What: "slow"}, {AgeMs: 1_000, TookMs: 10_000, What: "no answer"}}
			resp.Found = append(resp.Found, &topologyv1.FoundHealth{Incarnation: node.GetIncarnation(), State: on.GetHealth().GetState()})
		}
		resp.Nodes = append(resp.Nodes, on)
	}
	if f.Mu.Rolling.Leader != "" {
		resp.Orchestrators = f.observedOrchestrators()
		return resp, nil
	}
	orch := &adminv1.ObservedOrchestrator{Name: "orch1"}
	if f.Mu.Controlled {
		resp.AnsweredBy, orch.Reachable = "orch1", true
		orch.Status = &adminv1.OrchestratorStatus{Name: "orch1", RaftState: "leader", Leader: "orch1", Term: 2, AppliedIndex: 40, Epoch: f.Mu.Topology.GetEpoch(), UptimeMs: 61_000, Software: "v0-test"}
	}
	resp.Orchestrators = append(resp.Orchestrators, orch)
	return resp, nil
}
