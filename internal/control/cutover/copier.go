package cutover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

const (
	// copierSilence is how long a copier may send nothing, or make no progress for a reason that it knows.
	copierSilence = 5 * time.Second
	copierStall   = time.Minute
	// checkpointInterval is how often the progress of a copy is agreed on.
	checkpointInterval = 3 * time.Second
)

// copier is the stream to the node that copies in one term.
type copier struct {
	*job
	target uint32
	term   uint64
	// from is the checkpoint with which the term has begun.
	from   *topologyv1.Checkpoint
	stream grpc.BidiStreamingClient[adminv1.RunCopierRequest, adminv1.RunCopierResponse]
	// ctx ends with the stream, and its cause says why.
	ctx     context.Context
	end     context.CancelCauseFunc
	running sync.WaitGroup
}

// startCopier has a node copy. That lifts a hold. source is the identifier of the namespace that it reads. The caller must close the copier.
func (j *job) startCopier(ctx context.Context, target, source uint32, request *adminv1.RunCopierRequest) (*copier, error) {
	c, err := j.beginTerm(ctx, target, source, proto.CloneOf(request))
	if err != nil || request.GetSource() == nil || hasToken(c.from) || mutant.On("copy-before-checkpoint") {
		return c, err
	}
	// This term only finds the position in the feed, which the next one begins by agreeing on (rule 14).
	_, err = c.await(ctx, func(r *adminv1.RunCopierResponse) bool { return hasToken(r.GetCheckpoint()) })
	if err = c.close(err); err != nil {
		return nil, err
	}
	return j.beginTerm(ctx, target, source, request)
}

func hasToken(at *topologyv1.Checkpoint) bool { return len(at.GetToken()) > 0 }

// beginTerm names a copier (rule 8), and opens the stream to it.
func (j *job) beginTerm(ctx context.Context, target, source uint32, request *adminv1.RunCopierRequest) (*copier, error) {
	s, err := j.change(ctx, func(s *clusterstate.State, ns topology.Namespace) (*topologyv1.Command, error) {
		if s.Topology.NamespaceByID(target) == nil {
			return nil, errOutdated
		}
		cmd, named := newCommand(s, j.name, ""), *s.Topology.NamespaceByID(target)
		if named.CopierTerm = clusterstate.NewTerm; ns.Cutover > topology.Announced {
			ns.Cutover = topology.Announced
			cmd.update(ns)
		}
		if s.Checkpoint(target) == nil {
			cmd.checkpoint(&topologyv1.Checkpoint{Target: target, Source: source})
		} else if at := j.known().copier.GetCheckpoint(); at.GetTarget() == target && hasToken(at) && named.Replaces != 0 {
			cmd.checkpoint(at)
		}
		return cmd.update(named).Command, nil
	})
	if err != nil {
		return nil, err
	}
	ns := s.Topology.NamespaceByID(target)
	node := j.nodeFor(s.Topology, ns)
	if node == nil {
		return nil, errors.New("no node is healthy")
	}
	conn, err := j.cfg.Transport.NewConn(node.Address)
	if err != nil {
		return nil, err
	}
	c := &copier{job: j, target: target, term: ns.CopierTerm, from: s.Checkpoint(target)}
	c.ctx, c.end = context.WithCancelCause(ctx)
	request.Term, request.Checkpoint = c.term, c.from
	j.note(func(s *status) {
		s.copier = &adminv1.RunCopierResponse{Checkpoint: request.Checkpoint, Moment: s.momentOf(target), LagMs: uint64(s.lag().Milliseconds())}
		s.copierAt = time.Now()
	})
	silent := time.AfterFunc(copierSilence, func() { c.end(fmt.Errorf("%s has not answered for %s", node.Name, copierSilence)) })
	if c.stream, err = adminv1.NewCopierServiceClient(conn).RunCopier(c.ctx); err == nil {
		_ = c.stream.Send(request) // Recv has the error
	}
	c.running.Go(func() {
		defer conn.Close()
		defer silent.Stop()
		if err == nil {
			err = c.listen(silent)
		}
		if e := kverror.AsError(err); e.Reason != topology.ReasonCannotConvert {
			e.Message = fmt.Sprintf("the copier on %s has stopped: %s", node.Name, e.Message)
			err = e
		}
		c.end(err)
	})
	if ns.Replaces != 0 {
		c.running.Go(c.keepCheckpoints)
	}
	return c, nil
}

// nodeFor chooses a healthy node. The first one runs the rounds of a namespace with one partition anyway, so readers do not compete with it.
func (j *job) nodeFor(t *topology.Topology, ns *topology.Namespace) *topology.Node {
	nodes := slices.DeleteFunc(slices.Clone(t.Members()), func(n *topology.Node) bool { return !j.cfg.Healthy(n.Incarnation) })
	if len(nodes) == 0 {
		return nil
	}
	proposer := t.Proposers(ns, partition.HeadKey(nil))[0].Read
	return nodes[(max(slices.IndexFunc(nodes, func(n *topology.Node) bool { return n.Incarnation == proposer }), 0)+j.failures)%len(nodes)]
}

// listen notes the responses, and returns why they have ended.
func (c *copier) listen(silent *time.Timer) error {
	for worked := time.Now(); ; silent.Reset(copierSilence) {
		r, err := c.stream.Recv()
		if err != nil {
			return err
		}
		if r.GetStalled() == "" {
			worked = time.Now()
		} else if time.Since(worked) > copierStall { // another node may be better off
			return errors.New(r.GetStalled())
		}
		if r.GetCheckpoint() != nil {
			c.note(func(s *status) { s.copier, s.copierAt = r, time.Now() })
		}
	}
}

func (c *copier) keepCheckpoints() {
	for sleep(c.ctx, checkpointInterval) {
		at := c.known().copier.GetCheckpoint()
		_, _ = c.change(c.ctx, func(s *clusterstate.State, _ topology.Namespace) (*topologyv1.Command, error) { // an older one is as good
			if !c.isCurrent(s) {
				return nil, errOutdated
			}
			return newCommand(s, c.name, "").checkpoint(at).Command, nil
		})
	}
}

func (c *copier) isCurrent(s *clusterstate.State) bool {
	ns := s.Topology.NamespaceByID(c.target)
	return ns != nil && ns.CopierTerm == c.term
}

// close ends the stream. It returns why that had ended before, and else err.
func (c *copier) close(err error) error {
	if c.ctx.Err() != nil && err != nil {
		err = context.Cause(c.ctx)
		c.failures++
	}
	c.end(context.Canceled)
	c.running.Wait()
	return err
}

// await returns the first response that meets a condition.
func (c *copier) await(ctx context.Context, meets func(*adminv1.RunCopierResponse) bool) (*adminv1.RunCopierResponse, error) {
	both, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.ctx, cancel)()
	s, err := c.awaitStatus(both, func(s status) bool { return meets(s.copier) })
	if err != nil {
		return nil, cmp.Or(context.Cause(c.ctx), ctx.Err())
	}
	return s.copier, nil
}

// awaitMoment returns when the target has a moment that is not before a timestamp.
func (c *copier) awaitMoment(ctx context.Context, at hlc.Timestamp) error {
	_, err := c.await(ctx, func(r *adminv1.RunCopierResponse) bool { return r.GetMoment() >= uint64(max(at, 1)) })
	return err
}

// stopAt returns when the copier has stopped at such a moment, for the rest of its term.
func (c *copier) stopAt(ctx context.Context, at hlc.Timestamp) (*adminv1.RunCopierResponse, error) {
	if c.stream != nil { // or else await says why there is none
		_ = c.stream.Send(&adminv1.RunCopierRequest{StopAt: uint64(max(at, 1))}) // Recv has the error
	}
	return c.await(ctx, (*adminv1.RunCopierResponse).GetStopped)
}

// momentOf returns the last moment that a copier has reported of a target, or 0.
func (s status) momentOf(target uint32) uint64 {
	if s.copier.GetCheckpoint().GetTarget() != target {
		return 0
	}
	return s.copier.GetMoment()
}

// lag returns how old the last watermark is, or how long the job has had none.
func (s status) lag() time.Duration {
	return time.Duration(s.copier.GetLagMs())*time.Millisecond + time.Since(s.copierAt)
}

// hasGap reports whether a copier has failed because the source's feed lacks changes. The copy then has to begin again.
func hasGap(err error) bool {
	return err != nil && kverror.AsError(err).Reason == kverror.ReasonTokenTooOld
}
