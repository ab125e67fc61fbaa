package cutover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// serveRole does what an end of a pair has to do now.
func (j *job) serveRole(ctx context.Context) error {
	switch j.standby.Role {
	case topology.Primary:
		return j.lead(ctx)
	case topology.Promoting:
		return j.promote(ctx)
	}
	return j.follow(ctx)
}

// switchAttempts is after how many attempts a primary stays one.
const switchAttempts = 5

// lead keeps the feed on, which a swap may have taken away, and hands over if people have asked for that.
func (j *job) lead(ctx context.Context) error {
	s, err := j.change(ctx, func(s *clusterstate.State, ns topology.Namespace) (*topologyv1.Command, error) {
		if ns.Feed.On() && !ns.Feed.KeysOnly {
			return nil, nil
		}
		ns.Feed = ns.Feed.ForCopier()
		return newCommand(s, j.name, "keeps its changes for its standby").update(ns).Command, nil
	})
	if err != nil || !s.Pair(j.name).GetSwitching() {
		j.awaitChange(ctx, s)
		return err
	}
	j.settled, j.settleToken = false, nil
	for range switchAttempts {
		if err := j.release(ctx); err != nil {
			return err
		}
		if err != nil && !sleep(ctx, attemptPause) {
			return ctx.Err()
		}
		if err = j.handOver(ctx, standby{j}); err == nil {
			return nil
		}
	}
	why := kverror.AsError(err).Message
	if known := j.known(); errors.Is(err, errBehind) {
		why = cmp.Or(known.unreachable, known.peer.GetProblem(), why)
	}
	_, err = j.change(ctx, func(s *clusterstate.State, ns topology.Namespace) (*topologyv1.Command, error) {
		pair := proto.CloneOf(s.Pair(j.name))
		ns.Cutover, pair.Switching, pair.SwitchFailure = topology.NoCutover, false, why
		return newCommand(s, j.name, "stays the primary: "+why).update(ns).pair(pair).Command, nil
	})
	return err
}

// standby is the successor of a primary. What it has reported it keeps, so it need not stop.
type standby struct{ *job }

func (b standby) awaitMoment(ctx context.Context, at hlc.Timestamp) error {
	_, err := b.awaitStatus(ctx, func(s status) bool {
		return b.peerIs(s, topology.Following) && s.peer.GetSource() == b.namespace && s.peer.GetMoment() >= uint64(at)
	})
	return err
}

// peerIs reports whether the other end has a role in this end's generation.
func (j *job) peerIs(s status, role topology.StandbyRole) bool {
	end := topology.StandbyFromProto(s.peer.GetNamespace().GetStandby())
	return end.Role == role && end.Generation == j.standby.Generation
}

func (b standby) finish(ctx context.Context, at hlc.Timestamp) error {
	if mutant.On("switch-without-catching-up") {
		return nil
	}
	return b.awaitMoment(ctx, at)
}

// commit makes the primary a standby. The other cluster sees that, and only then promotes its own (rule 12).
func (b standby) commit(s *clusterstate.State, ns topology.Namespace, floor hlc.Timestamp) (*topologyv1.Command, error) {
	pair := proto.CloneOf(s.Pair(b.name))
	ns.Cutover, ns.Standby.Role, ns.Standby.Generation = topology.NoCutover, topology.Following, ns.Standby.Generation+1
	pair.Switching, pair.Keep, pair.Moment = false, false, uint64(floor)
	return newCommand(s, b.name, "has handed over to cluster "+ns.Standby.Peer).update(ns).pair(pair).Command, nil
}

// follow runs one copier. If the feed of the primary does not continue what the standby has, it fills another namespace, so that the
// standby stays a moment meanwhile.
func (j *job) follow(ctx context.Context) (err error) {
	known, err := j.awaitStatus(ctx, func(s status) bool { return j.peerIs(s, topology.Primary) })
	if err != nil {
		return err
	}
	s, source, target := j.cfg.State(), known.peer.GetNamespace(), j.namespace
	isUsable := true
	if next := s.Topology.Replacement(target); next != nil {
		isUsable = next.HasReplicasOf(s.Topology.NamespaceByID(j.namespace))
		target = next.ID
	}
	if !isUsable || s.Checkpoint(target).GetSource() != source.GetId() {
		return j.beginAgain(ctx, source)
	}
	c, err := j.startCopier(ctx, target, source.GetId(), &adminv1.RunCopierRequest{Source: source, Route: s.Pair(j.name).GetRoute()})
	if err != nil {
		return err
	}
	if j.waitFor(""); target == j.namespace {
		_, err = c.await(ctx, func(*adminv1.RunCopierResponse) bool { return false })
	} else {
		err = c.replaceStandby(ctx, source)
	}
	if err = c.close(err); hasGap(err) {
		j.cfg.Logger.Warn("a standby copies all records again", "namespace", j.name, "err", err)
		return j.beginAgain(ctx, source)
	}
	return err
}

var errReplicasChange = errors.New("the copy begins when the change of N or of the quorums has ended (see kvctl operation ls)")

// beginAgain creates an empty replacement of a standby (rule 27).
func (j *job) beginAgain(ctx context.Context, source *topologyv1.Namespace) error {
	kind, err := topology.NamespaceFromProto(source)
	if err != nil {
		return err
	}
	s, err := j.change(ctx, func(s *clusterstate.State, ns topology.Namespace) (*topologyv1.Command, error) {
		if ns.AlsoN != 0 {
			return nil, errReplicasChange
		}
		next := s.Topology.NewReplacement(&ns, &kind)
		return newCommand(s, j.name, "copies all records from cluster "+ns.Standby.Peer).drop(s.Topology.Replacement(ns.ID)).create(next).Command, nil
	})
	if err == nil {
		at := &topologyv1.Checkpoint{Target: s.Topology.Replacement(j.namespace).ID, Source: source.GetId()}
		_, err = j.change(ctx, func(s *clusterstate.State, _ topology.Namespace) (*topologyv1.Command, error) {
			return newCommand(s, j.name, "").checkpoint(at).Command, nil
		})
	}
	return err
}

// replaceStandby gives the name to the copier's target once that is a moment.
func (c *copier) replaceStandby(ctx context.Context, source *topologyv1.Namespace) error {
	last, err := c.stopAt(ctx, 0)
	if err != nil {
		return err
	}
	// The copier goes by the name. If that has had the same namespace before and after, it has read no other.
	stopped := time.Now()
	if _, err := c.awaitStatus(ctx, func(s status) bool { return s.peerAt.After(stopped) }); err != nil {
		return err
	}
	_, err = c.change(ctx, func(s *clusterstate.State, ns topology.Namespace) (*topologyv1.Command, error) {
		if !c.isCurrent(s) || c.known().peer.GetNamespace().GetId() != source.GetId() {
			return nil, errOutdated
		}
		replacement := s.Topology.NamespaceByID(c.target)
		if !replacement.HasReplicasOf(&ns) {
			return nil, errOutdated
		}
		before, next, access := s.Topology.Replaced(&ns, replacement)
		pair, what := proto.CloneOf(s.Pair(c.name)), "has all records of cluster "+ns.Standby.Peer
		if pair.Keep {
			what += "; its former records are in " + before.Name
		} else {
			before.Replaces = math.MaxUint32 // tidy drops it, once the rights have left it
		}
		cmd := newCommand(s, c.name, what).update(before).update(next).checkpoint(last.GetCheckpoint())
		cmd.Access = access
		pair.Keep, pair.Moment = false, last.GetMoment()
		return cmd.pair(pair).Command, nil
	})
	return err
}

// promote applies the redo log, and makes the standby the primary.
func (j *job) promote(ctx context.Context) (err error) {
	s := j.cfg.State()
	c, err := j.startCopier(ctx, j.namespace, 0, &adminv1.RunCopierRequest{HandedOver: s.Pair(j.name).GetHandedOver()})
	if err != nil {
		return err
	}
	defer func() { err = c.close(err) }()
	last, err := c.await(ctx, (*adminv1.RunCopierResponse).GetStopped)
	if err != nil {
		return err
	}
	_, err = j.change(ctx, func(s *clusterstate.State, ns topology.Namespace) (*topologyv1.Command, error) {
		if !c.isCurrent(s) {
			return nil, errOutdated
		}
		ns.Standby.Role, ns.CopierTerm, ns.Floor, ns.Feed = topology.Primary, 0, hlc.Timestamp(last.GetFloor()), ns.Feed.ForCopier()
		cmd := newCommand(s, j.name, "is the primary now").update(ns)
		pair := cmp.Or(proto.CloneOf(s.Pair(j.name)), &topologyv1.Pair{Namespace: j.name})
		pair.Moment, pair.Keep = max(noted(pair.Moment), last.GetMoment()), false
		if pair.Moment != 0 { // only a recovery during the promotion loses it
			cmd.Change.What += fmt.Sprintf(", with the writes of cluster %s up to %s", ns.Standby.Peer, timeText(s, pair.Moment))
		}
		return cmd.pair(pair).Command, nil
	})
	return err
}

func wallMillis(s *clusterstate.State, ts uint64) int64 {
	return s.Topology.Settings.TimeAhead.Wall(hlc.Timestamp(ts).Millis())
}

func timeText(s *clusterstate.State, ts uint64) string {
	return time.UnixMilli(wallMillis(s, ts)).UTC().Format("2006-01-02 15:04:05.000 MST")
}
