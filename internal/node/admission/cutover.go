package admission

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/fairshare"
	"github.com/kvasirdb/kvasir/internal/node/usage"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
)

// This file delays writes while the copier of their namespace catches up, and holds all requests for the switch of a conversion or a standby.
// The numbers of rules are those of internal/control/cutover/DESIGN.md.

const (
	// throttlePoll is how often a write that waits looks whether the rate has changed.
	throttlePoll = 250 * time.Millisecond
	// maxHeld bounds the requests that wait in a hold.
	maxHeld = MaxRequests
	// refusalTime is how long before its deadline a held request is refused, so that its client learns why.
	refusalTime = 50 * time.Millisecond
)

// namespaceIn returns the namespace of the request, or nil. The coordinator finds out why there is none.
func (t *Ticket) namespaceIn(top *topology.Topology) *topology.Namespace {
	if !top.Formed() {
		return nil
	}
	return top.Namespace(cmp.Or(t.Namespace, topology.DefaultNamespace))
}

// AwaitThrottle returns when a write of the Redis port has its turn (rule 19), however long that takes: Redis clients do not repeat what is
// refused. The port calls it before a transaction reads, since a wait before the commit would only bring conflicts. It fails if ctx ends.
func (c *Controller) AwaitThrottle(ctx context.Context, namespace uint32, keys, sizeBytes int) error {
	throttle := &c.cfg.Usage.Of(namespace).Throttle
	turn, _ := throttle.Join(fairshare.Cost(keys, sizeBytes), usage.Forever)
	for left := throttle.Left(turn); left > 0; left = throttle.Left(turn) {
		if !chans.Await(ctx, time.After(min(left, throttlePoll))) {
			return ctx.Err()
		}
	}
	return nil
}

// awaitThrottle is AwaitThrottle for other writes. These have a deadline, and are refused if their turn is too far off. A write that waits
// here does not count as served yet, or a hold would have to wait for it.
func (t *Ticket) awaitThrottle() error {
	if t.Kind != Put || t.Keys == 0 || t.Throttled {
		return nil
	}
	ns := t.namespaceIn(t.c.cfg.Topology())
	if ns == nil || !ns.Feed.On() {
		return nil
	}
	throttle := &t.c.cfg.Usage.Of(ns.ID).Throttle
	if !throttle.IsSet() {
		return nil
	}
	turn, ok := throttle.Join(fairshare.Cost(t.Keys, t.Bytes), time.Until(t.patience(t.StartBy)))
	if !ok {
		return kverror.Errorf(codes.ResourceExhausted, kverror.ReasonRateLimited,
			"namespace %s is being converted, and takes fewer writes until its copy has caught up: nothing was written; try again, or see kvctl operation ls",
			ns.Name).With("namespace", ns.Name).RetryIn(throttlePoll)
	}
	t.c.limited.Add(1)
	defer t.c.limited.Add(-1)
	t.sleep(slowlog.Cutover, throttle.Left(turn))
	return nil
}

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

// ErrReplaced is the error of a program or transaction that has not run, because another namespace has taken the name. Its caller can run it there.
var ErrReplaced = kverror.Errorf(codes.Aborted, kverror.ReasonNamespaceChanged, "another namespace has taken the name a moment ago: nothing was done, try again")

// passGate returns the namespace of the request once that is not held (rule 1), or nil if the node knows none. The request then counts as
// served until leaveGate is called, also after an error.
func (t *Ticket) passGate() (*topology.Namespace, error) {
	c := t.c
	for {
		top := c.cfg.Topology()
		ns := t.namespaceIn(top)
		t.served = &c.gate.unknown
		if ns != nil {
			t.served = c.gate.counterOf(ns.Name)
		}
		// It counts before it looks again. So either it sees a hold, or Quiet sees it.
		t.served.Add(1)
		if now := c.cfg.Topology(); now != top {
			ns = t.namespaceIn(now)
		}
		if ns == nil {
			return nil, nil
		}
		if ns.Cutover != topology.Held || (t.Kind != Put && mutant.On("reads-not-held")) {
			if t.NamespaceID != 0 && t.NamespaceID != ns.ID {
				return nil, ErrReplaced
			}
			return ns, nil
		}
		t.leaveGate()
		t.accountFor(ns) // so that the wait is accounted for
		if err := t.awaitRelease(ns); err != nil {
			return nil, err
		}
	}
}

func (t *Ticket) leaveGate() {
	if t.served != nil {
		t.served.Add(-1)
		t.served = nil
	}
}

// awaitRelease returns when a namespace is no longer held.
func (t *Ticket) awaitRelease(ns *topology.Namespace) error {
	c, w := t.c, t.waiter
	defer c.gate.waiting.Add(-1)
	if c.gate.waiting.Add(1) > maxHeld {
		return errHeld(ns.Name)
	}
	began := time.Now()
	defer func() { w.Times().Of[slowlog.Cutover] += time.Since(began) }()
	for {
		stop := c.cfg.OnAdvance(w.WakeLater)
		now := c.cfg.Topology().NamespaceByID(ns.ID)
		if now == nil || now.Cutover != topology.Held {
			stop()
			return nil
		}
		w.Wait(time.Now().Add(min(time.Until(w.Deadline())-refusalTime, time.Second)))
		stop()
		if err := c.cfg.Refuse(); err != nil {
			return err
		}
		if w.Context().Err() != nil || time.Until(w.Deadline()) <= refusalTime {
			return errHeld(ns.Name)
		}
	}
}

func errHeld(namespace string) error {
	return kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady,
		"namespace %s is being converted or switched, and its requests wait for the orchestrators: nothing was done; if this lasts, see kvctl health", namespace).RetryIn(100 * time.Millisecond)
}

// Quiet reports whether the node serves no request that may be for the namespace of a name.
func (c *Controller) Quiet(name string) bool {
	return (c.gate.counterOf(name).Load() == 0 && c.gate.unknown.Load() == 0) || mutant.On("hold-without-quiet")
}
