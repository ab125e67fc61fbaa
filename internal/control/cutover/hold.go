package cutover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

const (
	// usualHold is after how long a hold is lifted. Requests wait for that, and for the two commands.
	usualHold = 1600 * time.Millisecond
	// maxClosing is how long the logs close sooner without a hold. Writes that take longer than changelog.UsualLag suffer meanwhile.
	maxClosing = 10 * time.Second
	// drainTime is how long a worker has to note the job that it has taken.
	drainTime = 200 * time.Millisecond
	// nodeTimeout bounds a call to a node.
	nodeTimeout = 10 * time.Second
)

// successor is the namespace that takes the clients over.
type successor interface {
	// awaitMoment returns when it has all writes up to a timestamp, and finish when it is also ready for the switch.
	awaitMoment(context.Context, hlc.Timestamp) error
	finish(context.Context, hlc.Timestamp) error
	// commit returns the command that switches. floor is above all that the namespace has served.
	commit(_ *clusterstate.State, _ topology.Namespace, floor hlc.Timestamp) (*topologyv1.Command, error)
}

// attempt is one attempt of a job to hand its namespace over.
type attempt struct {
	*job
	// epoch is that of the last stage that it has begun.
	epoch uint64
	conns nodeConns
	// hold is after how long its hold is lifted.
	hold time.Duration
}

var errBehind = errors.New("the copy does not keep up with the writes")

// overrunError is the error of a hold whose time was, or would be, too short for the requests that were running, or for their changes.
type overrunError struct{ error }

func (e overrunError) Unwrap() error { return e.error }

// overrunsPerDoubling is after how many attempts that were too slow a conversion allows its hold twice the time.
const overrunsPerDoubling = 3

// holdAfter returns the time of a hold after so many such attempts. A load of long commands never leaves a gap for a short hold. The
// longest hold lets the longest command end, and the copier apply it.
func holdAfter(overruns int, maxCommandTime time.Duration) time.Duration {
	return min(usualHold<<min(overruns/overrunsPerDoubling, 16), usualHold+2*maxCommandTime)
}

// handOver makes one attempt to switch. After an error, the namespace may still be held: see release.
func (j *job) handOver(ctx context.Context, to successor) error {
	a := &attempt{job: j, conns: j.newNodeConns(), hold: holdAfter(j.overruns, j.cfg.State().Topology.Settings.MaxCommandTime)}
	defer a.conns.close()
	if err := a.announce(ctx); err != nil {
		return err
	}
	// The first test costs clients nothing. With the last one, the successor has shown that it needs less time than a hold has.
	for _, test := range []struct {
		stage  topology.Cutover
		age    time.Duration
		within time.Duration
		late   error
	}{
		{topology.Announced, changelog.MaxLag, max(3*time.Second, a.hold), errBehind},
		{topology.Closing, 0, max(maxClosing, a.hold), errBehind},
		{topology.Closing, 0, a.hold, overrunError{errBehind}},
	} {
		now, err := a.enter(ctx, test.stage)
		if err == nil {
			err = within(ctx, test.within, test.late, func(ctx context.Context) error { return to.awaitMoment(ctx, changelog.Before(now, test.age)) })
		}
		if err != nil {
			return err
		}
	}
	if _, elsewhere := to.(standby); elsewhere && !mutant.On("switch-without-draining") { // rule 15
		if _, err := a.enter(ctx, topology.Draining); err != nil {
			return err
		}
		sleep(ctx, drainTime)
	}
	var final hlc.Timestamp
	began := time.Now()
	err := within(ctx, a.hold, errBehind, func(ctx context.Context) (err error) {
		// A node that is quiet may still run a request of one that is not. So the clocks are read once all are (rule 3).
		if final, err = a.enter(ctx, topology.Held); err == nil {
			final, err = a.quiesce(ctx)
		}
		if err == nil {
			err = to.finish(ctx, final)
		}
		return err
	})
	if err != nil && time.Since(began) >= a.hold {
		return overrunError{err}
	} else if err != nil {
		return err
	}
	_, err = j.change(ctx, func(s *clusterstate.State, ns topology.Namespace) (*topologyv1.Command, error) {
		if !a.holds(ns) {
			return nil, errOutdated
		}
		return to.commit(s, ns, final+1)
	})
	return err
}

// holds reports whether a namespace is still in the hold that the attempt has begun (rule 5).
func (a *attempt) holds(ns topology.Namespace) bool {
	return ns.Cutover == topology.Held && (ns.ChangedEpoch == a.epoch || mutant.On("switch-after-its-hold"))
}

// within returns late if a function has only run out of its time.
func within(ctx context.Context, limit time.Duration, late error, f func(context.Context) error) error {
	short, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	if err := f(short); err != context.DeadlineExceeded || ctx.Err() != nil {
		return err
	}
	return late
}

// announce returns when the feed has every acknowledged write, and will have each further one (rule 2).
func (a *attempt) announce(ctx context.Context) error {
	t := a.cfg.State().Topology
	nodes := slices.DeleteFunc(a.cfg.Running(t), func(n *topology.Node) bool { return a.cfg.Healthy(n.Incarnation) })
	if len(nodes) > 0 && !mutant.On("hold-without-all-nodes") {
		names := topology.Convert(nodes, func(n *topology.Node) string { return n.Name })
		return fmt.Errorf("the switch needs every node to run, or to be replaced, and waits for %s", strings.Join(names, ", "))
	}
	ns := t.NamespaceByID(a.namespace)
	if ns == nil {
		return errOutdated
	}
	if _, err := a.enter(ctx, topology.Announced); err != nil || ns.Conditional || a.settled || mutant.On("cutover-unsettled") {
		return err
	}
	if mutant.On("hold-without-all-nodes") && len(nodes) > 0 {
		return nil
	}
	a.waitFor("the replicas are being compared")
	node, request := a.cfg.State().Topology.Members()[0], &adminv1.SettleNamespaceRequest{Namespace: a.name, Epoch: a.epoch, ResumeToken: a.settleToken}
	conn, err := a.conns.to(node)
	if err != nil {
		return err
	}
	for ; !a.settled; request.ResumeToken = a.settleToken {
		short, cancel := context.WithTimeout(ctx, nodeTimeout)
		began := time.Now()
		r, err := adminv1.NewRepairServiceClient(conn).SettleNamespace(short, request)
		if cancel(); err != nil {
			return err
		}
		a.settleToken, a.settled = r.GetResumeToken(), len(r.GetResumeToken()) == 0
		sleep(ctx, 3*time.Since(began)) // clients come first
	}
	return nil
}

// enter begins a stage. It returns the latest clock of the nodes, once all have that on disk.
func (a *attempt) enter(ctx context.Context, stage topology.Cutover) (hlc.Timestamp, error) {
	s, err := a.setStage(ctx, stage)
	if err != nil {
		return 0, err
	}
	a.epoch = s.Topology.NamespaceByID(a.namespace).ChangedEpoch
	return a.quiesce(ctx)
}

func (j *job) setStage(ctx context.Context, stage topology.Cutover) (*clusterstate.State, error) {
	return j.change(ctx, func(s *clusterstate.State, ns topology.Namespace) (*topologyv1.Command, error) {
		if ns.Cutover == stage {
			return nil, nil
		}
		ns.Cutover = stage
		return newCommand(s, j.name, "").update(ns).Command, nil
	})
}

// release lifts a hold, and has the logs close as usual.
func (j *job) release(ctx context.Context) error {
	if ns := j.cfg.State().Topology.NamespaceByID(j.namespace); ns == nil || ns.Cutover <= topology.Announced {
		return nil
	}
	_, err := j.setStage(ctx, topology.Announced)
	return err
}

// quiesce asks all nodes that may be serving, and returns their latest clock.
func (a *attempt) quiesce(ctx context.Context) (hlc.Timestamp, error) {
	ctx, cancel := context.WithTimeout(ctx, max(nodeTimeout, a.hold))
	defer cancel()
	nodes := a.cfg.Running(a.cfg.State().Topology)
	clocks, asking := make([]uint64, len(nodes)+1), &errgroup.Group{}
	for i, n := range nodes {
		conn, err := a.conns.to(n)
		if err != nil {
			return 0, err
		}
		node := adminv1.NewCopierServiceClient(conn)
		asking.Go(func() error {
			if mutant.On("hold-without-all-nodes") && !a.cfg.Healthy(n.Incarnation) {
				return nil
			}
			r, err := node.Quiesce(ctx, &adminv1.QuiesceRequest{Namespace: a.name, Epoch: a.epoch, Incarnation: n.Incarnation})
			if clocks[i] = r.GetNow(); err != nil {
				return fmt.Errorf("the switch waits for %s, which is out of reach or has requests that take long: %s", n.Name, kverror.AsError(err).Message)
			}
			return nil
		})
	}
	err := asking.Wait()
	return hlc.Timestamp(slices.Max(clocks)), err
}
