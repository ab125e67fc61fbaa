package node

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/crossing"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	"google.golang.org/grpc/codes"
)

// usageService tells who uses the node, and what was slow.
type usageService struct {
	adminv1.UnimplementedUsageServiceServer
	node *Node
}

func (s usageService) GetNamespaceUse(ctx context.Context, _ *adminv1.GetNamespaceUseRequest) (*adminv1.GetNamespaceUseResponse, error) {
	return &adminv1.GetNamespaceUseResponse{Namespaces: slices.DeleteFunc(s.node.namespaceUse(s.node.quota.Sizes), func(u *adminv1.NamespaceUse) bool {
		return !s.node.mayWatch(ctx, u.GetNamespaceId())
	})}, nil
}

func (s usageService) GetSlowRequests(ctx context.Context, r *adminv1.GetSlowRequestsRequest) (*adminv1.GetSlowRequestsResponse, error) {
	resp, only := &adminv1.GetSlowRequestsResponse{}, s.node.fence.Topology().Namespace(r.GetNamespace())
	for _, e := range s.node.slowLog.Entries() {
		if r.GetNamespace() != "" && (only == nil || only.ID != e.Namespace) || !s.node.mayWatch(ctx, e.Namespace) {
			continue
		}
		resp.Requests = append(resp.Requests, &adminv1.SlowRequest{
			AgeMs: uint64(time.Since(e.Ended).Milliseconds()), TookUs: uint64(e.Took.Microseconds()), NamespaceId: e.Namespace,
			Command: e.Command, Script: e.Script, Key: s.node.shownKey(ctx, e.Namespace, e.Key), KeyBytes: uint32(e.FullKeyBytes), Keys: uint32(e.Keys),
			User: e.User, Address: e.Address, Bytes: uint64(e.Bytes), Failure: e.Failure, SpentUs: e.Named(), Replica: e.Slowest,
		})
	}
	return resp, nil
}

// maxSample bounds how long programs are observed.
const maxSample = 10 * time.Minute

func (s usageService) SampleCrossings(ctx context.Context, r *adminv1.SampleCrossingsRequest) (*adminv1.SampleCrossingsResponse, error) {
	rule, err := partition.Parse(r.GetPartition())
	if err != nil {
		return nil, kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "%s", err).With("field", "partition")
	}
	wanted := crossing.Kind{Rule: rule, Conditional: r.GetConditional()}
	if found := s.node.gateways.crossings.Sample(ctx, r.GetNamespace(), wanted, min(time.Duration(r.GetDurationMs())*time.Millisecond, maxSample)); found != nil {
		return found, nil
	}
	return nil, kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "another kvctl is observing the requests of this namespace: try again when that has ended")
}

// collectTimes has the times of a call go into its reply, and not into this node's slow log.
func (p *checkedCall) collectTimes() {
	collector, reply := &slowlog.Collector{}, p.reply
	p.ctx, p.reply = slowlog.WithCollector(p.ctx, collector), func(r *kvv1.SessionReply) {
		if part := collector.Longest(); part.Took > 0 {
			r.SpentUs, r.Slowest = part.Micros(), part.Slowest
		}
		reply(r)
	}
}

// mayWatch reports whether the caller may learn how a namespace is used.
func (n *Node) mayWatch(ctx context.Context, namespace uint32) bool {
	return access.Has(ctx, namespace, topology.Operate) || access.Has(ctx, namespace, topology.Read)
}

// shownKey returns a key, or nothing unless the caller may read its namespace. The right to operate implies no other.
func (n *Node) shownKey(ctx context.Context, namespace uint32, key []byte) []byte {
	if !access.Has(ctx, namespace, topology.Read) {
		return nil
	}
	return key
}

// namespaceUse returns the use of the namespaces that have had requests of late, and of those that sizes yields.
func (n *Node) namespaceUse(sizes iter.Seq2[uint32, uint64]) []*adminv1.NamespaceUse {
	all, listed := n.usage.Recent(), map[uint32]bool{}
	for _, u := range all {
		u.SizeBytes, listed[u.GetNamespaceId()] = n.quota.Size(u.GetNamespaceId()), true
	}
	for id, size := range sizes {
		if !listed[id] {
			all = append(all, &adminv1.NamespaceUse{NamespaceId: id, SizeBytes: size})
		}
	}
	return all
}

// maxTroubled bounds the namespaces in a status.
const maxTroubled = 32

// troubled returns those of namespaceUse that the health of the cluster may have to mention, the worst first.
func (n *Node) troubled() []*adminv1.NamespaceUse {
	t := n.fence.Topology()
	trouble := func(u *adminv1.NamespaceUse) uint64 {
		if ns := t.NamespaceByID(u.GetNamespaceId()); ns != nil && ns.Limits.Near(u.GetSizeBytes()) {
			return 1 << 62
		}
		return u.GetSlow() + u.GetAborted() + u.GetLimited()
	}
	all := slices.DeleteFunc(n.namespaceUse(n.quota.NearLimit), func(u *adminv1.NamespaceUse) bool { return trouble(u) == 0 })
	slices.SortFunc(all, func(a, b *adminv1.NamespaceUse) int { return cmp.Compare(trouble(b), trouble(a)) })
	return all[:min(len(all), maxTroubled)]
}

// maxBusyShards bounds the shards in a status.
const maxBusyShards = 16

// addBusyShards adds the figures from which the health of the cluster tells whether a shard is near the limit of one core.
func (n *Node) addBusyShards(s *adminv1.NodeStatus) {
	t := n.fence.Topology()
	s.CpuCores = n.process.Cores()
	_, s.KeysPerSecond, _ = n.coordinator.HotKeys(0)
	for _, p := range n.coordinator.HotPartitions(maxBusyShards) {
		if ns := t.NamespaceByID(p.Namespace); ns != nil && ns.IsKeyspace() {
			vnode := t.VnodeOf(ns, partition.HeadKey(p.Key))
			s.BusyShards = append(s.BusyShards, &adminv1.VnodeLoad{NamespaceId: ns.ID, Vnode: vnode, PerSecond: p.ReadsPerSecond + p.WritesPerSecond})
		}
	}
}

// shownPartition is shownKey for a partition key. That of a shard is only its number.
func (n *Node) shownPartition(ctx context.Context, namespace uint32, key []byte) []byte {
	if ns := n.fence.Topology().NamespaceByID(namespace); ns != nil && ns.IsSharded() {
		return key
	}
	return n.shownKey(ctx, namespace, key)
}

// hotKeysDefault is how many keys are returned if the request has no limit, and hotKeysMax is the greatest
// limit.
const (
	hotKeysDefault = 20
	hotKeysMax     = 256
)

func (s statusService) GetHotKeys(ctx context.Context, r *adminv1.GetHotKeysRequest) (*adminv1.GetHotKeysResponse, error) {
	limit := min(cmp.Or(int(r.GetLimit()), hotKeysDefault), hotKeysMax)
	keys, perSecond, window := s.node.coordinator.HotKeys(limit)
	resp := &adminv1.GetHotKeysResponse{PerSecond: perSecond, WindowMs: uint64(window.Milliseconds())}
	convert := func(keys []coordinator.HotKey, shown func(context.Context, uint32, []byte) []byte) []*adminv1.HotKey {
		return topology.Convert(keys, func(k coordinator.HotKey) *adminv1.HotKey {
			return &adminv1.HotKey{NamespaceId: k.Namespace, Key: shown(ctx, k.Namespace, k.Key), KeyBytes: uint32(k.Bytes), ReadsPerSecond: k.ReadsPerSecond, WritesPerSecond: k.WritesPerSecond}
		})
	}
	resp.Keys, resp.Partitions = convert(keys, s.node.shownKey), convert(s.node.coordinator.HotPartitions(limit), s.node.shownPartition)
	largest := s.node.partitions.Largest()
	for _, p := range largest[:min(limit, len(largest))] {
		resp.Largest = append(resp.Largest, &adminv1.PartitionSize{NamespaceId: p.Namespace, Key: s.node.shownPartition(ctx, p.Namespace, []byte(p.Key)), Bytes: p.Bytes, Records: p.Records})
	}
	return resp, nil
}

func (s statusService) GetNodeUse(context.Context, *adminv1.GetNodeUseRequest) (*adminv1.GetNodeUseResponse, error) {
	resp := &adminv1.GetNodeUseResponse{}
	for p, perSecond := range s.node.coordinator.VnodeLoads() {
		resp.Loads = append(resp.Loads, &adminv1.VnodeLoad{NamespaceId: p.Namespace, Vnode: p.Vnode, PerSecond: perSecond})
	}
	err := s.node.visitUsage(func(p storage.Place, u storage.Use) {
		resp.Vnodes = append(resp.Vnodes, &adminv1.VnodeUse{NamespaceId: p.Namespace, Vnode: p.Vnode, Bytes: u.Bytes, Records: u.Records, Keys: u.Keys})
	})
	return resp, err
}
