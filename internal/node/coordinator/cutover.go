package coordinator

import (
	"cmp"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
)

// This file holds requests for the switch of a conversion or a standby. The numbers of rules are those of internal/control/cutover/DESIGN.md.

// gate counts the requests that are served, by the name of their namespace.
type gate struct {
	named sync.Map
	// unknown counts those whose namespace the node did not know when they began, and waiting those that are held.
	unknown, waiting atomic.Int64
}

func (g *gate) counterOf(name string) *atomic.Int64 {
	n, ok := g.named.Load(name)
	if !ok {
		n, _ = g.named.LoadOrStore(name, new(atomic.Int64))
	}
	return n.(*atomic.Int64)
}

// maxHeld bounds the requests that wait in a hold.
const maxHeld = maxRequests

// passGate returns the namespace of a name once that is not held (rule 1), or nil if the node knows none. The request then counts as
// served until leaveGate is called, also after an error.
func (a *admission) passGate(name string, startBy time.Time) (*topology.Namespace, error) {
	r, c := a.run, a.run.c
	t, ns, _ := c.namespace(name) // the request finds out why there is none
	if err := a.awaitThrottle(ns, startBy); err != nil {
		return nil, err
	}
	for {
		if a.served = &c.gate.unknown; ns != nil {
			a.served = c.gate.counterOf(ns.Name)
		}
		// It counts before it looks again. So either it sees a hold, or Quiet sees it.
		a.served.Add(1)
		if c.cfg.Fence.Topology() != t {
			t, ns, _ = c.namespace(name)
		}
		if ns == nil {
			return nil, nil
		}
		if ns.Cutover != topology.Held || a.op != opPut && mutant.On("reads-not-held") {
			return ns, a.passFloor(ns)
		}
		if a.leaveGate(); a.keys > 0 { // so that the wait is accounted for
			a.namespace, a.account = ns, c.cfg.Usage.Of(ns.ID)
		}
		if err := c.awaitRelease(r, ns); err != nil {
			return nil, err
		}
	}
}

func (a *admission) leaveGate() {
	if a.served != nil {
		a.served.Add(-1)
		a.served = nil
	}
}

// awaitRelease returns when a namespace is no longer held.
func (c *Coordinator) awaitRelease(r *run, ns *topology.Namespace) (err error) {
	defer c.gate.waiting.Add(-1)
	if c.gate.waiting.Add(1) > maxHeld {
		return errHeld(ns.Name)
	}
	r.spend(slowlog.Cutover, func() {
		for {
			stop := c.cfg.Fence.OnAdvance(r.wakeFromPool)
			now := c.cfg.Fence.Topology().NamespaceByID(ns.ID)
			held := now != nil && now.Cutover == topology.Held
			if held {
				r.wait(earlier(r.deadline.Add(-answerTime), time.Now().Add(time.Second)))
			}
			if stop(); !held {
				return
			}
			if err = c.cfg.Refuse(); err != nil || r.ctx.Err() != nil || time.Until(r.deadline) <= answerTime {
				err = cmp.Or(err, errHeld(ns.Name))
				return
			}
		}
	})
	return err
}

// wakeFromPool is wake for a goroutine that has many runs to wake, and must not continue them itself.
func (r *run) wakeFromPool() { r.c.cfg.Pool.Go(r.wake) }

func errHeld(namespace string) error {
	return kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady,
		"namespace %s is being converted or switched, and its requests wait for the orchestrators: nothing was done; if this lasts, see kvctl health", namespace).RetryIn(100 * time.Millisecond)
}

// passFloor moves the clock past all that the predecessor of a namespace has served (rule 6).
func (a *admission) passFloor(ns *topology.Namespace) error {
	if clock := a.run.c.cfg.Clock; ns.Floor == 0 || clock.Passed(ns.Floor) {
		return nil
	} else if err := clock.CheckAhead(ns.Floor); err != nil {
		return err
	}
	return advanceClock(a.run, ns.Floor)
}

// Quiet reports whether the node serves no request that may be for the namespace of a name.
func (c *Coordinator) Quiet(name string) bool {
	return c.gate.counterOf(name).Load() == 0 && c.gate.unknown.Load() == 0 || mutant.On("hold-without-quiet")
}

// errConverted ends a plain write that has found its namespace conditional. It then begins again as a conditional one.
var errConverted = error(kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "the namespace has become conditional"))

// Observer learns of the requests that a conversion could make fail. Its methods do not block.
type Observer interface {
	ObserveReverseScan(namespace string, start, end []byte)
	// ObserveQuorum is called for quorums that name a place.
	ObserveQuorum(namespace string, q quorum.Spec)
}
