package node

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/node/topocache"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/witness"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// identity identifies a data directory in the cluster.
type identity struct {
	// DataID is a random value that the directory gets when it is created.
	DataID string `json:"data_id"`
	// ClusterID and Incarnation are empty until the first registration.
	ClusterID   string `json:"cluster_id,omitempty"`
	Incarnation uint64 `json:"incarnation,omitempty"`
}

const metaIdentity = "identity"

// loadIdentity reads the identity of the directory. A new directory gets one.
func loadIdentity(s *storage.Store) (identity, error) {
	var id identity
	b, err := s.Meta(metaIdentity)
	if errors.Is(err, storage.ErrNotFound) {
		id.DataID = rand.Text()
		return id, id.save(s)
	}
	if err != nil {
		return id, err
	}
	if err := json.Unmarshal(b, &id); err != nil || id.DataID == "" {
		return id, fmt.Errorf("%w: identity %q of the data directory", storage.ErrCorrupt, b)
	}
	return id, nil
}

func (id identity) save(s *storage.Store) error {
	b, err := json.Marshal(id)
	if err != nil {
		return err
	}
	return s.SetMeta(metaIdentity, b)
}

// registrar registers the node with the orchestrators.
type registrar struct {
	cfg    *Config
	store  *storage.Store
	orchs  func() []string
	dial   rpc.Transport
	bootID string
	// found is how far the directory had got when the node last voted.
	found witness.Position
	// admits returns why the node must not follow the orchestrators that agreed on a topology, or nil.
	admits func(*topology.Topology) error
}

// register registers the node once, with the first orchestrator that accepts it.
func (r *registrar) register(ctx context.Context, id identity) (identity, *topology.Topology, error) {
	boots, err := r.store.Boots()
	if err != nil {
		return id, nil, err
	}
	req := &adminv1.RegisterNodeRequest{
		ClusterId: id.ClusterID, Name: r.cfg.Name, Zone: r.cfg.Zone, Region: r.cfg.Region, Role: topologyv1.Role(r.cfg.role()),
		Address: r.cfg.Advertise, AdminAddress: r.cfg.AdminAdvertise, GossipAddress: r.cfg.GossipAdvertise,
		DataId: id.DataID, Incarnation: id.Incarnation, Boot: boots, BootId: r.bootID,
		Access: r.dial.AccessStatus(), SupportsConditional: true, Level: uint32(r.cfg.Seams.version()), Found: r.found.Proto(),
		Encrypted: r.store.Keyring() != nil,
	}
	accept := func(response proto.Message) error {
		t, err := topology.FromProto(response.(*adminv1.RegisterNodeResponse).GetTopology())
		if err != nil {
			return err
		}
		return r.admits(t)
	}
	resp, err := adminv1.NewControlServiceClient(leaderConn{r.dial, r.orchs, accept}).RegisterNode(ctx, req)
	if err != nil {
		return id, nil, err
	}
	t, err := topology.FromProto(resp.GetTopology())
	if err != nil {
		return id, nil, err
	}
	if id.Incarnation == 0 || id.ClusterID == "" {
		id.Incarnation, id.ClusterID = resp.GetIncarnation(), t.ClusterID
		if err := id.save(r.store); err != nil {
			return id, nil, err
		}
	}
	return id, t, nil
}

// isRejected reports whether an orchestrator rejected the node for good. Otherwise the orchestrators could not
// be reached or were not ready.
func isRejected(err error) bool {
	e := kverror.AsError(err)
	switch e.Code {
	case codes.InvalidArgument, codes.AlreadyExists, codes.NotFound:
		return true
	case codes.FailedPrecondition:
		return e.Reason != "NOT_FOUNDED"
	}
	return false
}

// isNotAllowed reports whether an orchestrator took the node for a user.
func isNotAllowed(err error) bool {
	reason := kverror.AsError(err).Reason
	return reason == kverror.ReasonNotKnown || reason == kverror.ReasonNotAllowed
}

// isRemoved reports whether the cluster no longer accepts this data directory. Other refusals do not mean
// that: they may come from an orchestrator of another cluster.
func isRemoved(err error) bool { return kverror.AsError(err).Reason == "NODE_REMOVED" }

// isOldCopy reports whether the cluster has rejected this data directory as an old copy.
func isOldCopy(err error) bool { return kverror.AsError(err).Reason == "BOOT_REGRESSION" }

// registerAtStart registers the node. A new data directory needs an orchestrator for that, and waits for one.
// Others can start without. registered is false then, or if the directory is an old copy: see objection.
func (n *Node) registerAtStart(ctx context.Context) (registered bool, objection string, _ error) {
	n.registrar = &registrar{cfg: &n.cfg, store: n.store, dial: n.transport, bootID: rand.Text(), found: *n.directory.Found, orchs: func() []string {
		return n.topologyCache().Orchestrators()
	}, admits: n.checkGeneration}
	for logged, rejected := "", false; ; {
		id, t, err := n.registrar.register(ctx, n.id)
		switch {
		case err == nil:
			n.id = id
			n.cfg.Logger.Info("registered", "incarnation", id.Incarnation, "cluster", id.ClusterID, "epoch", topology.EpochString(t.Epoch))
			return true, "", n.firstTopology(t)
		case isOldCopy(err) && n.id.Incarnation != 0:
			return false, err.Error(), nil
		case isRemoved(err) && n.cfg.OnRemoved == onRemovedStartOver:
			if err := n.startOver(ctx); err != nil {
				return false, "", err
			}
			rejected = true
			continue
		case isRejected(err):
			return false, "", fmt.Errorf("the orchestrators rejected node %s: %w", n.cfg.Name, err)
		case n.id.Incarnation == 0 && isNotAllowed(err) && n.transport.NotAProcess() != "":
			return false, "", fmt.Errorf("the orchestrators rejected node %s, because the cluster checks permissions, and %s", n.cfg.Name, n.transport.NotAProcess())
		case n.id.Incarnation != 0 && !rejected:
			n.cfg.Logger.Warn("no orchestrator answers: starting with the topology on disk", "reason", err)
			return false, "", nil
		}
		if text := err.Error(); text != logged {
			n.cfg.Logger.Info("waiting for an orchestrator", "reason", text)
			logged = text
		}
		if !chans.Await(ctx, time.After(300*time.Millisecond)) {
			return false, "", ctx.Err()
		}
	}
}

// checkGeneration returns why the node must not follow the orchestrators that agreed on a topology, or nil. They
// may be of an old generation, or not of the one that the node waits for.
func (n *Node) checkGeneration(t *topology.Topology) error {
	now := n.topologyCache()
	if cur := now.Current(); topology.Generation(t.Epoch) < topology.Generation(cur.Epoch) {
		return kverror.Errorf(codes.Unavailable, "GENERATION_OVER", "its orchestrators are of generation %d, the cluster was recovered and is in generation %d", topology.Generation(t.Epoch), topology.Generation(cur.Epoch))
	}
	return now.Admits(t)
}

// topologyCache returns n.topologies or, while the node is starting, a new one with what is on disk.
func (n *Node) topologyCache() *topocache.Cache {
	if n.topologies != nil {
		return n.topologies
	}
	return topocache.New(n.store, n.fence, n.seal, n.transport, n.id.ClusterID, n.cfg.Orchestrators, n.cfg.Logger)
}

// firstTopology uses and stores the topology that came with the registration.
func (n *Node) firstTopology(t *topology.Topology) error {
	if cur := n.fence.Topology(); cur.Contradicts(t.Check()) {
		n.cfg.Logger.Warn("the topology on this node's disk differed from the one that the cluster agreed on: corrected",
			"epoch", topology.EpochString(cur.Epoch), "settings", topology.DescribeChanges(topology.DiffSettings(cur.Settings, t.Settings)))
		n.fence, n.wrongEpoch = replica.NewFence(t), t.Epoch // nothing has been served by it yet
	}
	first := n.topologyCache()
	first.Adopted = func(*topology.Topology) {}
	first.Prepare = func(t *topology.Topology) error { return n.assignments.Prepare(n.id.Incarnation, t) }
	first.Cleanup = func(*topology.Topology) error { return nil }
	if err := first.Adopt(t); err != nil {
		return err
	}
	if err := first.Write(n.fence.Topology()); err != nil {
		n.cfg.Logger.Warn("cannot write the topology to disk yet", "err", err) // it is tried again when the node serves
	}
	return nil
}

// keepRegistered registers a node that had to start without an orchestrator, so that the cluster learns its
// new addresses.
func (n *Node) keepRegistered(run context.Context) {
	for logged := ""; run.Err() == nil; {
		_, t, err := n.registrar.register(run, n.id)
		if err == nil {
			if err := n.topologies.Adopt(t); err != nil {
				n.cfg.Logger.Error("cannot use the topology", "err", err)
			}
			n.copyGuard.NoteRegistration("")
			return
		}
		reason := err.Error()
		if isOldCopy(err) {
			n.copyGuard.NoteRegistration(reason)
			return
		}
		if isRemoved(err) {
			n.removed.Store(&reason)
			n.cfg.Logger.Error("the orchestrators rejected this node", "reason", reason)
			n.announce()
			return
		}
		if why := kverror.AsError(err).Reason; why == kverror.ReasonOlderSoftware || why == kverror.ReasonEncryption {
			n.cfg.Fatal(err)
			return
		}
		if isRejected(err) && reason != logged {
			n.cfg.Logger.Error("an orchestrator refuses the registration: the node continues with the topology on disk", "reason", reason)
			logged = reason
		}
		chans.Await(run, time.After(2*time.Second))
	}
}
