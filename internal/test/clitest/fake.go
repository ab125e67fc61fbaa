package clitest

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Fake is a cluster that answers over real connections and keeps its records in one
// map. It knows what kvctl needs to be told, not how a cluster works.
type Fake struct {
	t     *testing.T
	Nodes []*Node
	// Security is that of all nodes.
	Security *secure.TLS
	Mu       struct {
		sync.Mutex
		Topology   *topologyv1.Topology
		Records    map[string]map[string]*kvv1.ScanRecord // by namespace and key
		last       uint64                                 // timestamp
		Health     map[uint64]*topologyv1.NodeHealth
		Status     map[uint64]*adminv1.NodeStatus
		Operations []*adminv1.ObservedOperation
		// Backups are the last reports of backups and restores, by number, and wanted is what each should do after them.
		Backups map[uint64]*adminv1.ObservedOperation
		Wanted  []topologyv1.Operation_State
		// Scheduled is what the leader knows of the regular backups.
		Scheduled *adminv1.BackupStatus
		// Restores is how many further lots are restored before the connection is lost, or nil for all.
		Restores *int
		// Controlled: an orchestrator leads.
		Controlled bool
		// Settings are the versions of the settings.
		Settings   []*topologyv1.SettingsVersion
		Puts       []*kvv1.PutRequest
		Batches    int
		batching   int
		MostAtOnce int
		Trace      []*kvv1.TraceEvent
		// Refuse, if set, may refuse a batch.
		Refuse func(*kvv1.BatchRequest) error
		// Slow delays batches.
		Slow    time.Duration
		Rolling Roll
		// hidden leads from the address that a process advertises to where it is.
		hidden map[string]string
	}
}

type Node struct {
	kvv1.UnimplementedKVServiceServer
	topologyv1.UnimplementedTopologyServiceServer
	adminv1.UnimplementedControlServiceServer
	adminv1.UnimplementedStatusServiceServer
	adminv1.UnimplementedRepairServiceServer
	adminv1.UnimplementedProcessServiceServer
	adminv1.UnimplementedAccessServiceServer
	f           *Fake
	name        string
	incarnation uint64
	Address     string
	Server      *grpc.Server
}

// fakeVnodes is the number of vnodes, fakePage the records of a page of a scan.
const (
	fakeVnodes = 8
	fakePage   = 3
)

// New starts a cluster of n nodes in zones z1 to z3, whose ring has formed.
func New(t *testing.T, n int) *Fake {
	t.Helper()
	return NewWith(t, n, secure.TLSFiles{})
}

func NewWith(t *testing.T, n int, files secure.TLSFiles) *Fake {
	t.Helper()
	security, err := files.Open(slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	f := &Fake{t: t, Security: security}
	f.Mu.Records = map[string]map[string]*kvv1.ScanRecord{}
	f.Mu.last = uint64(time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC).UnixMilli()) << 16
	f.Mu.Health = map[uint64]*topologyv1.NodeHealth{}
	f.Mu.Status = map[uint64]*adminv1.NodeStatus{}
	f.Mu.Controlled = true
	top := &topologyv1.Topology{
		ClusterId: "fake", Epoch: 7, Vnodes: fakeVnodes, FoundingNodes: uint32(n), Settings: topology.DefaultSettings().Proto(),
		Orchestrators: []*topologyv1.Orchestrator{{Name: "orch1", Address: "127.0.0.1:1"}},
		Namespaces: []*topologyv1.Namespace{{
			Id: 1, Name: "default", N: uint32(min(n, 3)), WriteQuorum: "quorum", ReadQuorum: "quorum",
			ReadRepair: topologyv1.ReadRepairMode_READ_REPAIR_MODE_BLOCKING, Hints: true, LeastWriteAcks: 2, ChangedEpoch: 3,
		}},
	}
	for i := range n {
		node := &Node{f: f, name: fmt.Sprintf("node%d", i+1), incarnation: uint64(i + 1)}
		node.start(rpc.Transport{Security: security})
		f.Nodes = append(f.Nodes, node)
		top.Nodes = append(top.Nodes, &topologyv1.Node{
			Incarnation: node.incarnation, Name: fmt.Sprintf("node%d", i+1), Zone: fmt.Sprintf("z%d", i%3+1), Role: topologyv1.Role_ROLE_DATA,
			Address: node.Address, AdminAddress: fmt.Sprintf("127.0.0.1:%d", i+2), DataId: fmt.Sprint(i),
		})
		f.Mu.Health[node.incarnation] = &topologyv1.NodeHealth{Incarnation: node.incarnation, State: topologyv1.NodeHealth_STATE_HEALTHY}
		f.Mu.Status[node.incarnation] = &adminv1.NodeStatus{Incarnation: node.incarnation, Name: fmt.Sprintf("node%d", i+1), State: adminv1.NodeStatus_STATE_SERVING, Epoch: 7, SettingsHash: topology.DefaultSettings().Hash(), ProcessSettingsHash: 0xabc}
	}
	for v := range fakeVnodes {
		vnode := &topologyv1.Vnode{ChangedEpoch: 2}
		for s := range min(n, 5) {
			vnode.Slots = append(vnode.Slots, &topologyv1.Slot{Node: uint64((v+s)%n + 1), Phase: topologyv1.Phase_PHASE_STABLE})
		}
		top.Ring = append(top.Ring, vnode)
	}
	f.Mu.Topology = top
	f.Mu.Settings = []*topologyv1.SettingsVersion{{Settings: proto.CloneOf(top.GetSettings()), Epoch: 1, AtMs: 1772366400000, What: "as the cluster was founded"}}
	return f
}

func (n *Node) start(transport rpc.Transport) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		n.f.t.Fatal(err)
	}
	n.Address = l.Addr().String()
	n.Server = transport.NewServer()
	kvv1.RegisterKVServiceServer(n.Server, n)
	topologyv1.RegisterTopologyServiceServer(n.Server, n)
	adminv1.RegisterControlServiceServer(n.Server, n)
	adminv1.RegisterStatusServiceServer(n.Server, n)
	adminv1.RegisterRepairServiceServer(n.Server, n)
	adminv1.RegisterProcessServiceServer(n.Server, n)
	adminv1.RegisterAccessServiceServer(n.Server, n)
	if n.incarnation > 0 { // not an orchestrator
		adminv1.RegisterTunnelServiceServer(n.Server, rpc.NewTunnel(rpc.NetDialer, n.f.find))
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = n.Server.Serve(l)
	}()
	n.f.t.Cleanup(func() {
		n.Server.Stop()
		<-done
	})
}

func (f *Fake) Endpoints() string {
	var out []string
	for _, n := range f.Nodes {
		out = append(out, n.Address)
	}
	return strings.Join(out, ",")
}

// Getenv is the environment of who uses the cluster.
func (f *Fake) Getenv(name string) string {
	if name == "KVCTL_ENDPOINTS" {
		return f.Endpoints()
	}
	return ""
}

// Run runs kvctl against the cluster.
func (f *Fake) Run(args ...string) Ran {
	f.t.Helper()
	return f.RunWith(func(*cli.App) {}, args...)
}

func (f *Fake) RunWith(change func(*cli.App), args ...string) Ran {
	f.t.Helper()
	return f.RunIn(context.Background(), change, args...)
}

func (f *Fake) RunIn(ctx context.Context, change func(*cli.App), args ...string) Ran {
	f.t.Helper()
	return RunIn(ctx, f.t, func(a *cli.App) {
		a.Getenv = f.Getenv
		change(a)
	}, args...)
}

func (n *Node) Session(stream grpc.BidiStreamingServer[kvv1.SessionRequest, kvv1.SessionResponse]) error {
	return rpc.Serve(rpc.KVServerStream(stream), metadata.MD{}, rpc.KV, nil,
		func(_ context.Context, _ time.Time, calls []*kvv1.SessionCall, reply func(*kvv1.SessionReply)) func() {
			for _, c := range calls {
				go func() {
					r, err := n.serve(c)
					if err != nil {
						r = &kvv1.SessionReply{Error: kverror.AsError(err).Proto()}
					}
					r.Id = c.GetId()
					reply(r)
				}()
			}
			return nil
		})
}

func (n *Node) serve(c *kvv1.SessionCall) (*kvv1.SessionReply, error) {
	f := n.f
	f.Mu.Lock()
	defer f.Mu.Unlock()
	switch r := c.GetRequest().(type) {
	case *kvv1.SessionCall_Put:
		f.Mu.Puts = append(f.Mu.Puts, r.Put)
		receipt, err := f.store(r.Put.GetNamespace(), &kvv1.BatchOperation{Key: r.Put.GetKey(), Value: r.Put.GetValue(), TtlMs: r.Put.GetTtlMs(), Condition: r.Put.GetCondition()}, r.Put.GetWriteQuorum(), r.Put.GetTrace())
		return &kvv1.SessionReply{Response: &kvv1.SessionReply_Put{Put: &kvv1.PutResponse{Receipt: receipt}}}, err
	case *kvv1.SessionCall_Delete:
		receipt, err := f.store(r.Delete.GetNamespace(), &kvv1.BatchOperation{Key: r.Delete.GetKey(), Delete: true, Condition: r.Delete.GetCondition()}, r.Delete.GetWriteQuorum(), r.Delete.GetTrace())
		return &kvv1.SessionReply{Response: &kvv1.SessionReply_Delete{Delete: &kvv1.DeleteResponse{Receipt: receipt}}}, err
	case *kvv1.SessionCall_SetTtl:
		rec := f.Mu.Records[r.SetTtl.GetNamespace()][string(r.SetTtl.GetKey())]
		if rec == nil {
			return nil, kverror.Errorf(codes.NotFound, kverror.ReasonKeyNotFound, "the key has no value")
		}
		receipt, err := f.store(r.SetTtl.GetNamespace(), &kvv1.BatchOperation{Key: rec.GetKey(), Value: rec.GetValue(), TtlMs: r.SetTtl.GetTtlMs()}, r.SetTtl.GetWriteQuorum(), r.SetTtl.GetTrace())
		return &kvv1.SessionReply{Response: &kvv1.SessionReply_SetTtl{SetTtl: &kvv1.SetTTLResponse{Receipt: receipt}}}, err
	case *kvv1.SessionCall_Get:
		resp, err := f.get(r.Get)
		return &kvv1.SessionReply{Response: &kvv1.SessionReply_Get{Get: resp}}, err
	case *kvv1.SessionCall_Batch:
		resp, err := f.batch(r.Batch)
		return &kvv1.SessionReply{Response: &kvv1.SessionReply_Batch{Batch: resp}}, err
	case *kvv1.SessionCall_Scan:
		resp, err := f.scan(r.Scan)
		return &kvv1.SessionReply{Response: &kvv1.SessionReply_Scan{Scan: resp}}, err
	case *kvv1.SessionCall_Restore:
		return &kvv1.SessionReply{Response: &kvv1.SessionReply_Restore{Restore: &kvv1.RestoreResponse{Epoch: f.Mu.Topology.GetEpoch()}}}, f.restore(r.Restore)
	case *kvv1.SessionCall_Trace:
		return &kvv1.SessionReply{Response: &kvv1.SessionReply_Trace{Trace: &kvv1.TraceResponse{Events: f.Mu.Trace, Complete: true}}}, nil
	case *kvv1.SessionCall_Ping:
		return &kvv1.SessionReply{Response: &kvv1.SessionReply_Ping{Ping: &kvv1.PingResponse{Epoch: f.Mu.Topology.GetEpoch()}}}, nil
	}
	return nil, kverror.Errorf(codes.Unimplemented, "UNKNOWN_OPERATION", "what?")
}

func (f *Fake) namespace(name string) (*topologyv1.Namespace, error) {
	for _, ns := range f.Mu.Topology.GetNamespaces() {
		if ns.GetName() == name {
			return ns, nil
		}
	}
	return nil, kverror.AsError(topology.ErrNamespaceNotFound(name))
}

// up counts the nodes that are healthy.
func (f *Fake) up() int {
	up := 0
	for _, h := range f.Mu.Health {
		if h.GetState() == topologyv1.NodeHealth_STATE_HEALTHY {
			up++
		}
	}
	return up
}

// meets returns the error of a condition that is not met.
func (f *Fake) meets(ns *topologyv1.Namespace, op *kvv1.BatchOperation) error {
	if op.GetCondition() == nil {
		return nil
	}
	if !ns.GetConditional() {
		return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonNotConditional, "namespace %s is not conditional", ns.GetName())
	}
	rec := f.Mu.Records[ns.GetName()][string(op.GetKey())]
	e := kverror.Errorf(codes.FailedPrecondition, kverror.ReasonConditionFailed, "put refused: the key has another version")
	e.Present = &kvv1.PresentRecord{Found: rec != nil, Value: rec.GetValue(), Timestamp: rec.GetVersion().GetTimestamp(), Incarnation: rec.GetVersion().GetIncarnation(), ExpiresAtMs: rec.GetExpiresAtMs()}
	switch w := op.GetCondition().GetWhen().(type) {
	case *kvv1.Condition_Absent:
		if rec != nil {
			return e
		}
	case *kvv1.Condition_Present:
		if rec == nil {
			return e
		}
	case *kvv1.Condition_Version:
		if rec.GetVersion().GetTimestamp() != w.Version.GetTimestamp() {
			return e
		}
	}
	return nil
}

func (f *Fake) store(namespace string, op *kvv1.BatchOperation, w string, trace bool) (*kvv1.Receipt, error) {
	ns, err := f.namespace(namespace)
	if err != nil {
		return nil, err
	}
	spec, err := quorum.Parse(w)
	if err != nil {
		return nil, kverror.Errorf(codes.InvalidArgument, "BAD_QUORUM", "%s", err)
	}
	if err := f.meets(ns, op); err != nil {
		return nil, err
	}
	own, _ := quorum.Parse(ns.GetWriteQuorum())
	need := spec.Or(own).Need(int(ns.GetN()))
	if up := f.up(); up < need {
		return nil, kverror.Errorf(codes.Unavailable, kverror.ReasonNotEnoughReplicas, "%d of %d slots are live, %d are needed", up, ns.GetN(), need).With("needed", need)
	}
	if limit := int(f.Mu.Topology.GetSettings().GetMaxValueBytes()); len(op.GetValue()) > limit {
		return nil, kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "value has %d bytes: the limit is %d", len(op.GetValue()), limit).With("field", "value").With("limit", limit)
	}
	if n := len(op.GetKey()); n == 0 || n > topology.MaxKeyBytes {
		return nil, kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "key has %d bytes: want 1 to %d", n, topology.MaxKeyBytes).With("field", "key")
	}
	f.Mu.last++
	if f.Mu.Records[namespace] == nil {
		f.Mu.Records[namespace] = map[string]*kvv1.ScanRecord{}
	}
	version := &kvv1.Version{Timestamp: f.Mu.last, Incarnation: 1}
	rec := &kvv1.ScanRecord{Key: op.GetKey(), Value: op.GetValue(), Version: version}
	if ttl := op.GetTtlMs(); ttl > 0 && ttl != rpc.NeverExpires {
		rec.ExpiresAtMs = uint64(time.Now().UnixMilli()) + ttl
	}
	f.Mu.Records[namespace][string(op.GetKey())] = rec
	if op.GetDelete() {
		delete(f.Mu.Records[namespace], string(op.GetKey()))
	}
	return f.receipt(ns, need, version, trace), nil
}

// receipt always names node1 as the coordinator, so that outputs are the same each time.
func (f *Fake) receipt(ns *topologyv1.Namespace, need int, version *kvv1.Version, trace bool) *kvv1.Receipt {
	r := &kvv1.Receipt{
		Epoch: f.Mu.Topology.GetEpoch(), N: ns.GetN(), Needed: uint32(need), Acknowledged: uint32(need), Vnode: 5,
		Strength: kvv1.Strength_STRENGTH_STRONG, Version: version, Coordinator: "node1",
	}
	if need <= int(ns.GetN())/2 {
		r.Strength = kvv1.Strength_STRENGTH_EVENTUAL
	}
	if trace {
		r.TraceId = 99
	}
	return r
}

func (f *Fake) get(r *kvv1.GetRequest) (*kvv1.GetResponse, error) {
	ns, err := f.namespace(r.GetNamespace())
	if err != nil {
		return nil, err
	}
	if r.GetReplica() == "nobody" {
		return nil, kverror.Errorf(codes.NotFound, "NODE_NOT_FOUND", "there is no node %q", r.GetReplica())
	}
	rec := f.Mu.Records[r.GetNamespace()][string(r.GetKey())]
	resp := &kvv1.GetResponse{Found: rec != nil, Value: rec.GetValue(), ExpiresAtMs: rec.GetExpiresAtMs(), Receipt: f.receipt(ns, 2, rec.GetVersion(), r.GetTrace())}
	if r.GetReplica() != "" {
		resp.Value = append([]byte(r.GetReplica()+" has "), resp.Value...)
	}
	return resp, nil
}

func (f *Fake) batch(r *kvv1.BatchRequest) (*kvv1.BatchResponse, error) {
	f.Mu.Batches++
	f.Mu.batching++
	f.Mu.MostAtOnce = max(f.Mu.MostAtOnce, f.Mu.batching)
	defer func() { f.Mu.batching-- }()
	if slow := f.Mu.Slow; slow > 0 {
		f.Mu.Unlock()
		time.Sleep(slow)
		f.Mu.Lock()
	}
	if f.Mu.Refuse != nil {
		if err := f.Mu.Refuse(r); err != nil {
			return nil, err
		}
	}
	seen := map[string]bool{}
	size := 0
	for i, op := range r.GetOperations() {
		if seen[string(op.GetKey())] {
			return nil, kverror.Errorf(codes.InvalidArgument, "DUPLICATE_KEY", "operation %d has the key of an earlier one", i).With("operation", i)
		}
		seen[string(op.GetKey())] = true
		size += len(op.GetKey()) + len(op.GetValue())
	}
	if limit := int(f.Mu.Topology.GetSettings().GetMaxBatchBytes()); size > limit {
		return nil, kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "batch has %d bytes: the limit is %d", size, limit).With("field", "operations")
	}
	resp := &kvv1.BatchResponse{Epoch: f.Mu.Topology.GetEpoch()}
	for i, op := range r.GetOperations() {
		receipt, err := f.store(r.GetNamespace(), op, r.GetWriteQuorum(), false)
		if e := kverror.AsError(err); e != nil && e.Code == codes.InvalidArgument {
			return nil, e.With("operation", i)
		}
		if err != nil && i == 0 {
			return nil, err
		}
		resp.Results = append(resp.Results, &kvv1.BatchResult{Error: kverror.AsError(err).Proto(), Version: receipt.GetVersion()})
	}
	return resp, nil
}

func (f *Fake) scan(r *kvv1.ScanRequest) (*kvv1.ScanResponse, error) {
	if _, err := f.namespace(r.GetNamespace()); err != nil {
		return nil, err
	}
	var keys []string
	for key := range f.Mu.Records[r.GetNamespace()] {
		if strings.HasPrefix(key, string(r.GetPrefix())) && key >= string(r.GetStart()) {
			keys = append(keys, key)
		}
	}
	if slices.Sort(keys); r.GetLimit() > 0 {
		keys = keys[:min(r.GetLimit(), uint64(len(keys)))]
	}
	keys = slices.DeleteFunc(keys, func(key string) bool { return key <= string(r.GetResumeToken()) })
	resp := &kvv1.ScanResponse{}
	for i, key := range keys {
		if i == fakePage && len(keys) > fakePage {
			resp.ResumeToken = []byte(keys[i-1])
			break
		}
		rec := proto.CloneOf(f.Mu.Records[r.GetNamespace()][key])
		if r.GetKeysOnly() {
			rec.Value = nil
		}
		resp.Records = append(resp.Records, rec)
	}
	return resp, nil
}

func (n *Node) GetTopology(context.Context, *topologyv1.GetTopologyRequest) (*topologyv1.GetTopologyResponse, error) {
	n.f.Mu.Lock()
	defer n.f.Mu.Unlock()
	return &topologyv1.GetTopologyResponse{Topology: proto.CloneOf(n.f.Mu.Topology)}, nil
}

func (n *Node) WatchTopology(_ *topologyv1.WatchTopologyRequest, s grpc.ServerStreamingServer[topologyv1.WatchTopologyResponse]) error {
	<-s.Context().Done()
	return s.Context().Err()
}

func (n *Node) GetNodeStatus(context.Context, *adminv1.GetNodeStatusRequest) (*adminv1.GetNodeStatusResponse, error) {
	n.f.Mu.Lock()
	defer n.f.Mu.Unlock()
	status := proto.CloneOf(n.f.Mu.Status[n.incarnation])
	n.f.deliver(n.incarnation)
	return &adminv1.GetNodeStatusResponse{Status: status}, nil
}
