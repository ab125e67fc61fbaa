package cutover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// The ends of a pair only read each other's state, and each changes its own by what it reads.

const (
	// peerInterval is how often the other cluster is asked, and switchInterval how often during a switch.
	peerInterval, switchInterval = 500 * time.Millisecond, 25 * time.Millisecond
	peerTimeout                  = 3 * time.Second
	// farBehind is the lag from which people are told.
	farBehind = topology.LinkFarBehind
)

// poll asks the other cluster until ctx ends.
func (j *job) poll(ctx context.Context) {
	route := j.cfg.State().Pair(j.name).GetRoute()
	if len(route.GetEndpoints()) == 0 {
		j.note(func(s *status) {
			s.unreachable = "the orchestrators were recovered, and no longer know the other cluster: run kvctl standby add again"
		})
		return
	}
	transport := rpc.ToPeer(j.cfg.Transport.Dial, route.GetAuthority(), route.GetToken())
	for turn := 0; ; turn++ {
		conn, err := transport.NewConn(route.GetEndpoints()[turn%len(route.GetEndpoints())])
		if err == nil {
			err = j.pollOver(rpc.MeantFor(ctx, route.GetClusterId()), conn)
			conn.Close()
		}
		j.note(func(s *status) {
			s.unreachable = fmt.Sprintf("cluster %s: %s", j.standby.Peer, kverror.AsError(err).Message)
		})
		if !sleep(ctx, peerInterval/5) {
			return
		}
	}
}

func (j *job) pollOver(ctx context.Context, conn *grpc.ClientConn) error {
	for {
		short, cancel := context.WithTimeout(ctx, peerTimeout)
		asked := time.Now()
		r, err := adminv1.NewControlServiceClient(conn).GetStandby(short, &adminv1.GetStandbyRequest{Namespace: j.name})
		cancel()
		switch {
		case err != nil:
			return err
		case r.GetPair().GetId() != j.pair:
			sleep(ctx, peerInterval)
			return errors.New("its namespace is not the other end of this pair: run kvctl standby add again, or kvctl standby rm")
		}
		j.note(func(s *status) { s.peer, s.peerAt, s.unreachable = r, asked, "" })
		s, err := j.change(ctx, func(s *clusterstate.State, ns topology.Namespace) (*topologyv1.Command, error) {
			if cmd, err := adoptSettings(s, ns, r); cmd != nil || err != nil { // first, because a promoted standby adopts nothing
				return cmd, err
			}
			return yield(s, ns, r), nil
		})
		if err != nil {
			return err
		}
		pause := peerInterval
		if s.Pair(j.name).GetSwitching() || r.GetPair().GetSwitching() {
			pause = switchInterval
		}
		if !sleep(ctx, pause) {
			return ctx.Err()
		}
	}
}

// adoptSettings returns the command by which a standby takes over settings of its primary (rule 24), or nil.
func adoptSettings(s *clusterstate.State, ns topology.Namespace, peer *adminv1.GetStandbyResponse) (*topologyv1.Command, error) {
	other := topology.StandbyFromProto(peer.GetNamespace().GetStandby())
	leads := other.Role == topology.Primary && other.Generation == ns.Standby.Generation
	handsOver := other.Generation > ns.Standby.Generation
	follows := ns.Standby.Role == topology.Following && (leads || handsOver)
	if !follows {
		return nil, nil
	}
	primary, err := topology.NamespaceFromProto(peer.GetNamespace())
	if err != nil {
		return nil, err
	}
	ns, changed := ns.Following(&primary)
	if !changed {
		return nil, nil
	}
	return newCommand(s, ns.Name, "takes over the settings of its primary in cluster "+ns.Standby.Peer).update(ns).Command, nil
}

// yield returns the command by which an end follows another one of a later generation (rule 13), or nil.
func yield(s *clusterstate.State, ns topology.Namespace, peer *adminv1.GetStandbyResponse) *topologyv1.Command {
	other, pair, was := topology.StandbyFromProto(peer.GetNamespace().GetStandby()), proto.CloneOf(s.Pair(ns.Name)), ns.Standby.Role
	if other.Generation <= ns.Standby.Generation || was == topology.Primary && mutant.On("old-primary-stays") {
		return nil
	}
	what := fmt.Sprintf("is a standby now, because cluster %s was promoted", ns.Standby.Peer)
	ns.Standby.Role, ns.Standby.Generation, ns.Cutover, pair.Switching = topology.Following, other.Generation, topology.NoCutover, false
	switch {
	case other.Role == topology.Following && was == topology.Following:
		ns.Standby.Role, pair.HandedOver, what = topology.Promoting, true, fmt.Sprintf("cluster %s has handed over", ns.Standby.Peer)
	case was == topology.Primary: // it may have writes that the other one lacks
		// The other one has written nothing of its own up to its floor.
		pair.Keep, pair.Moment = true, cmp.Or(noted(peer.GetPair().GetMoment()), peer.GetNamespace().GetFloor())
	}
	cmd := newCommand(s, ns.Name, what).update(ns).pair(pair)
	if op := s.Conversion(ns.ID); op != nil && !mutant.On("standby-keeps-its-conversion") { // a standby gets the kind of its primary (rule 25)
		if op.State != clusterstate.Aborting {
			cmd = cmd.steer(op.ID, clusterstate.Aborting, fmt.Sprintf("namespace %s %s", ns.Name, what))
		}
		cmd = cmd.drop(s.Topology.Replacement(ns.ID)).steer(op.ID, clusterstate.Aborted, "")
	}
	return cmd.Command
}

// ChangePair returns the command for a request. It is nil if there is nothing to change. For a promotion, moment is the result of
// Runner.Moment. Errors are *topology.Refusal.
func ChangePair(s *clusterstate.State, r *adminv1.ChangeStandbyRequest, moment uint64) (*topologyv1.Command, error) {
	t, name := s.Topology, r.GetName()
	if t.Namespace(name) == nil {
		return nil, topology.ErrNamespaceNotFound(name)
	}
	ns, pair := *t.Namespace(name), cmp.Or(proto.CloneOf(s.Pair(name)), &topologyv1.Pair{Namespace: name})
	refuse := func(format string, args ...any) (*topologyv1.Command, error) {
		return nil, topology.Refuse(topology.Precondition, topology.ReasonCannotPair, fmt.Sprintf("namespace %s ", name)+fmt.Sprintf(format, args...), "namespace", name)
	}
	role, peer := ns.Standby.Role, ns.Standby.Peer
	switch action := r.GetAction(); {
	case r.GetAdd() != nil:
		return addPair(s, ns, r.GetAdd())
	case role == topology.Unpaired:
		return refuse("has no standby, and is none: see kvctl standby add")
	case action == adminv1.ChangeStandbyRequest_ACTION_REMOVE && role == topology.Promoting:
		return refuse("is being promoted: try again in a moment")
	case action == adminv1.ChangeStandbyRequest_ACTION_REMOVE:
		ns.Standby, ns.CopierTerm, ns.ReadOnly = topology.Standby{}, 0, ns.ReadOnly || role == topology.Following
		return newCommand(s, name, "is no longer paired with cluster "+peer).update(ns).Command, nil
	case action == adminv1.ChangeStandbyRequest_ACTION_SWITCH && role != topology.Primary:
		return refuse("is no primary: switch in cluster %s", peer)
	case action == adminv1.ChangeStandbyRequest_ACTION_SWITCH:
		if op := s.Active(); s.Conversion(ns.ID) != nil || op != nil && op.OfNamespace() && op.Namespace == ns.ID {
			return refuse("is being changed: switch when that has ended (see kvctl operation ls)")
		}
		pair.Switching, pair.SwitchFailure = true, ""
		return newCommand(s, name, "begins to hand over to cluster "+peer).pair(pair).Command, nil
	case action != adminv1.ChangeStandbyRequest_ACTION_PROMOTE:
		return nil, topology.Refuse(topology.Invalid, kverror.ReasonBadRequest, "the request has no change")
	case role != topology.Following:
		return nil, nil
	case moment == 0:
		return nil, topology.ErrNoMoment(name, peer)
	}
	pair.Moment = max(pair.Moment, moment)
	ns.Standby.Role, ns.Standby.Generation, pair.HandedOver = topology.Promoting, ns.Standby.Generation+1, false
	return newCommand(s, name, "is being promoted without cluster "+peer).update(ns).pair(pair).Command, nil
}

func addPair(s *clusterstate.State, ns topology.Namespace, add *adminv1.ChangeStandbyRequest_Add) (*topologyv1.Command, error) {
	t, end, pair, why := s.Topology, topology.StandbyFromProto(add.GetStandby()), proto.CloneOf(add.GetPair()), ""
	old := s.Pair(ns.Name)
	switch badName := topology.CheckName("cluster", end.Peer); {
	case badName != nil:
		why = "cannot be paired: " + badName.Error()
	case pair.GetId() == 0 || len(pair.GetRoute().GetEndpoints()) == 0 || end.Role == topology.Unpaired || end.Role > topology.Following:
		why = "cannot be paired without an identifier, endpoints and a role"
	case pair.GetRoute().GetClusterId() == t.ClusterID:
		why = fmt.Sprintf("cannot be paired with %s, which is this cluster itself: name the context of another one", end.Peer)
	case ns.Name == topology.LinksNamespace || ns.Replaces != 0:
		why = "is one of the cluster's own"
	case t.Linked(ns.ID):
		why = "is linked with another cluster: first run kvctl link rm"
	case ns.Standby.Role != topology.Unpaired && old.GetId() != 0 && old.GetId() != pair.GetId():
		why = fmt.Sprintf("is paired with cluster %s: first run kvctl standby rm -n %s", ns.Standby.Peer, ns.Name)
	case ns.Standby.Role != topology.Unpaired:
		renewed := cmp.Or(proto.CloneOf(old), &topologyv1.Pair{Namespace: ns.Name, Keep: true})
		renewed.Id, renewed.Route, ns.Standby.Peer = pair.GetId(), pair.GetRoute(), end.Peer
		return newCommand(s, ns.Name, "has a new route to cluster "+end.Peer).update(ns).pair(renewed).Command, nil
	}
	if why != "" {
		return nil, topology.Refuse(topology.Precondition, topology.ReasonCannotPair, fmt.Sprintf("namespace %s %s", ns.Name, why), "namespace", ns.Name)
	}
	if err := t.CheckNoCopier(&ns, "be paired"); err != nil {
		return nil, err
	}
	what := "is the standby of cluster " + end.Peer
	if ns.Standby = end; end.Role == topology.Primary {
		ns.Feed, what = ns.Feed.ForCopier(), "has a standby in cluster "+end.Peer
	}
	return newCommand(s, ns.Name, what).update(ns).pair(&topologyv1.Pair{Namespace: ns.Name, Id: pair.GetId(), Route: pair.GetRoute(), Keep: pair.GetKeep()}).Command, nil
}

// Describe returns this cluster's end of a pair.
func (r *Runner) Describe(ctx context.Context, s *clusterstate.State, ns *topology.Namespace) *adminv1.GetStandbyResponse {
	known := r.statusOf(func(j *job) bool { return j.operation == 0 && j.namespace == ns.ID && j.standby == ns.Standby })
	out := &adminv1.GetStandbyResponse{Namespace: ns.Proto(), Pair: proto.CloneOf(s.Pair(ns.Name))}
	if out.Pair != nil {
		out.Pair.Route = &topologyv1.PeerRoute{ClusterId: out.Pair.GetRoute().GetClusterId()}
	}
	if ns.Standby.Role == topology.Primary {
		p := known.peer
		out.Moment, out.MomentMs, out.Copying, out.CopiedBytes, out.Problem = p.GetMoment(), p.GetMomentMs(), p.GetCopying(), p.GetCopiedBytes(), cmp.Or(known.unreachable, p.GetProblem())
		return out
	}
	out.Moment, out.Source = known.momentOf(ns.ID), s.Checkpoint(ns.ID).GetSource()
	var unreadable error
	if out.Moment == 0 { // no copier has reported one to this leader
		out.Moment, unreadable = r.Moment(ctx, s, ns)
	}
	if out.Moment != 0 {
		out.MomentMs = uint64(wallMillis(s, out.Moment))
	}
	if out.Problem = cmp.Or(known.copier.GetStalled(), known.waitsFor); ns.Standby.Role == topology.Following { // a promotion needs no peer
		out.Problem = cmp.Or(known.unreachable, out.Problem)
	}
	if unreadable != nil {
		out.Problem, out.MomentUnreadable = kverror.AsError(unreadable).Message, true
	}
	if out.Copying = s.Topology.Replacement(ns.ID) != nil || out.Source == 0; out.Copying {
		out.CopiedBytes = known.copier.GetCheckpoint().GetBytes()
	}
	return out
}

// trouble returns a sentence for people if the standby of a pair is far behind. It has no figures, so that it seldom changes.
func (j *job) trouble() string {
	known, what := j.known(), fmt.Sprintf("the standby of namespace %s in cluster %s", j.name, j.standby.Peer)
	behind := !known.peer.GetCopying() && known.peer.GetMomentMs() != 0 && time.Since(time.UnixMilli(int64(known.peer.GetMomentMs()))) > farBehind
	if j.standby.Role != topology.Primary {
		what, behind = fmt.Sprintf("namespace %s, the standby of cluster %s,", j.name, j.standby.Peer), known.lag() > farBehind
	}
	if behind || time.Since(known.peerAt) > farBehind {
		return what + " is more than a minute behind: see why with kvctl standby ls"
	}
	return ""
}
