package cutover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// attemptPause is the pause between two attempts to switch.
const attemptPause = 3 * time.Second

// convert works on a conversion until it has ended, or something has failed.
func (j *job) convert(ctx context.Context) error {
	switch j.state {
	case clusterstate.Paused:
		s, err := j.setStage(ctx, topology.NoCutover)
		j.awaitChange(ctx, s)
		return err
	case clusterstate.Aborting:
		_, err := j.change(ctx, j.abort)
		return err
	}
	err := j.fillAndSwitch(ctx)
	switch e := kverror.AsError(err); {
	case hasGap(err):
		j.cfg.Logger.Warn("a conversion begins again", "namespace", j.name, "err", err)
		_, err = j.change(ctx, func(s *clusterstate.State, ns topology.Namespace) (*topologyv1.Command, error) {
			next := s.Topology.Replacement(ns.ID)
			return newCommand(s, j.name, "the conversion begins again, because the feed lacks changes").drop(next).create(s.Topology.NewReplacement(&ns, next)).Command, nil
		})
	case err != nil && e.Reason == topology.ReasonCannotConvert:
		_, err = j.change(ctx, func(s *clusterstate.State, _ topology.Namespace) (*topologyv1.Command, error) {
			return newCommand(s, j.name, "the conversion has failed").steer(j.operation, clusterstate.Aborting, e.Message).Command, nil
		})
	}
	return cmp.Or(j.release(ctx), err)
}

func (j *job) abort(s *clusterstate.State, ns topology.Namespace) (*topologyv1.Command, error) {
	op := s.Operation(j.operation)
	if ns.Cutover = topology.NoCutover; ns.Standby.Role != topology.Primary {
		ns.Feed = op.FromFeed
	}
	cmd := newCommand(s, j.name, fmt.Sprintf("operation %d is aborted: %s", op.ID, op.Title))
	return cmd.update(ns).drop(s.Topology.Replacement(ns.ID)).steer(op.ID, clusterstate.Aborted, "").Command, nil
}

// fillAndSwitch runs one copier, and tries to switch for as long as that has not stopped.
func (j *job) fillAndSwitch(ctx context.Context) (err error) {
	t := j.cfg.State().Topology
	ns, next := t.NamespaceByID(j.namespace), t.Replacement(j.namespace)
	if ns == nil || next == nil {
		return errOutdated
	}
	c, err := j.startCopier(ctx, next.ID, ns.ID, &adminv1.RunCopierRequest{Source: ns.Proto()})
	if err != nil {
		return err
	}
	defer func() { err = c.close(err) }()
	j.waitFor("")
	behind := make(chan struct{}, 1)
	c.running.Go(func() { c.throttle(behind) })
	for to := (&converted{copier: c}); ; {
		if err := c.awaitMoment(ctx, 0); err != nil {
			return err
		}
		if err = j.handOver(c.ctx, to); err == nil || c.ctx.Err() != nil {
			return err
		}
		j.waitFor(kverror.AsError(err).Message)
		// A hold that is too short has to grow. A copier that cannot catch up with the present also needs fewer writes. While it works off a
		// backlog, an attempt fails whatever the present load is.
		if _, overrun := errors.AsType[overrunError](err); overrun {
			j.overruns++
		} else if errors.Is(err, errBehind) && j.known().lag() <= toleratedLag {
			j.overruns++
			select {
			case behind <- struct{}{}:
			default:
			}
		}
		if failed := j.release(ctx); failed != nil || !sleep(c.ctx, attemptPause) || to.told {
			return err
		}
	}
}

// converted is the successor in a conversion.
type converted struct {
	*copier
	// told is set once the copier was told to stop.
	told bool
}

func (c *converted) finish(ctx context.Context, at hlc.Timestamp) error {
	c.told = true
	_, err := c.stopAt(ctx, at)
	return err
}

func (c *converted) commit(s *clusterstate.State, ns topology.Namespace, floor hlc.Timestamp) (*topologyv1.Command, error) {
	if !c.isCurrent(s) {
		return nil, errOutdated
	}
	op := s.Operation(c.operation)
	before, next, access := s.Topology.Replaced(&ns, s.Topology.NamespaceByID(c.target))
	if next.Floor = floor; ns.Standby.Role != topology.Primary {
		next.Feed = op.TargetFeed
	}
	cmd := newCommand(s, c.name, fmt.Sprintf("operation %d is done: %s; its former records are in %s", op.ID, op.Title, before.Name))
	cmd.Access = access
	return cmd.checkpoint(c.known().copier.GetCheckpoint()).update(before).update(next).steer(op.ID, clusterstate.Done, "").Command, nil
}

// Observe returns a conversion with what it has copied by now, and what it waits for.
func (r *Runner) Observe(op *clusterstate.Operation) *adminv1.ObservedOperation {
	out, s := &adminv1.ObservedOperation{Operation: op.Proto(), TotalBytes: op.TotalBytes}, r.statusOf(func(j *job) bool { return j.operation == op.ID })
	if op.State != clusterstate.Running {
		return out
	}
	at, why := s.copier.GetCheckpoint(), cmp.Or(s.copier.GetStalled(), s.waitsFor)
	out.Operation.MovedRecords, out.Operation.MovedBytes = max(op.MovedRecords, at.GetRecords()), max(op.MovedBytes, at.GetBytes())
	switch {
	case why == "" && s.lag() > farBehind && s.copier != nil:
		why = errBehind.Error()
	case why == "" && at.GetHorizon() != 0:
		why = "the last changes are being copied"
	}
	if s.writeRate > 0 {
		why = fmt.Sprintf("%s; so that the copy catches up, each node writes at most %d keys a second", cmp.Or(why, "records are being copied"), s.writeRate)
	}
	if why != "" {
		out.Moving = []*adminv1.MoveProgress{{Move: &topologyv1.Move{}, WaitsFor: why}}
	}
	return out
}
