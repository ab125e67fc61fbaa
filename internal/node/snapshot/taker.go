package snapshot

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

const (
	// takeTimeout bounds the attempts at one snapshot.
	takeTimeout = 4 * time.Second
	// A hold may last for minHold, or four times as long as the last one. Each attempt that runs out of time doubles that, up to maxHold.
	minHold, maxHold = 50 * time.Millisecond, 1600 * time.Millisecond
	// restFactor: after a hold, a node waits so many times as long before it begins the next one for the same vnodes.
	restFactor = 9
)

// Peers reaches the other nodes.
type Peers interface {
	Alive(node uint64) bool
	Conn(node uint64) grpc.ClientConnInterface
}

// TakerConfig is the configuration of a Taker. All fields are required.
type TakerConfig struct {
	Images *Images
	Peers  Peers
	// Decided returns the version of the record that is decided for a key or a head, or zero if it has none.
	Decided func(ctx context.Context, ns *topology.Namespace, register []byte) (record.Version, error)
}

// Taker takes snapshots, and finds those that other nodes have taken. It is safe for concurrent use.
type Taker struct {
	TakerConfig
	ImagesConfig
	attempts *prometheus.CounterVec
	// running ends with Close, which waits for workers.
	running context.Context
	stop    context.CancelFunc
	workers sync.WaitGroup
	mu      struct {
		sync.Mutex
		// next has an entry for each scope of which a snapshot is being taken: the requests that wait for the next one, or nil.
		next map[scope]*order
		// known has the snapshots that were read lately.
		known map[hlc.Timestamp]*Snapshot
		// lastTimestamp is that of the last snapshot. lastHold is how long its hold has lasted.
		lastTimestamp hlc.Timestamp
		lastHold      time.Duration
	}
}

// scope is what a snapshot has: all vnodes of a namespace, or one.
type scope struct {
	namespace, vnode uint32
}

// AllVnodes stands for a whole namespace.
const AllVnodes = ^uint32(0)

// order is a snapshot that some requests wait for. It is captured after all of them have begun.
type order struct {
	done     chan struct{}
	snapshot *Snapshot
	err      error
	// users counts the requests that have not released it. Taker.mu guards it.
	users int
}

// NewTaker returns a taker. Close must be called.
func NewTaker(cfg TakerConfig) *Taker {
	k := &Taker{TakerConfig: cfg, ImagesConfig: cfg.Images.cfg, attempts: prometheus.NewCounterVec(prometheus.CounterOpts{
		Namespace: "kvasir", Subsystem: "snapshot", Name: "attempts_total", Help: "Attempts of this node to take a snapshot, by their results.",
	}, []string{"result"})}
	k.Metrics.MustRegister(k.attempts)
	k.running, k.stop = context.WithCancel(context.Background())
	k.mu.next, k.mu.known = map[scope]*order{}, map[hlc.Timestamp]*Snapshot{}
	return k
}

// Close ends the attempts that are under way.
// REQUIRES: no other call is running or follows.
func (k *Taker) Close() {
	k.stop()
	k.workers.Wait()
}

// Take returns a snapshot of one vnode of a namespace, or of AllVnodes. It has every write that was acknowledged before. Concurrent
// calls share it. Unless one of them calls Keep, it ends when all have called release.
func (k *Taker) Take(ctx context.Context, ns *topology.Namespace, vnode uint32) (_ *Snapshot, release func(), _ error) {
	if err := k.Topology().CheckSnapshots(ns); err != nil {
		return nil, nil, kverror.AsError(err)
	}
	wanted := scope{ns.ID, vnode}
	k.mu.Lock()
	o, busy := k.mu.next[wanted]
	if o == nil {
		o = &order{done: make(chan struct{})}
		k.mu.next[wanted] = o
	}
	o.users++
	k.mu.Unlock()
	if !busy {
		k.workers.Go(func() { k.serve(wanted) })
	}
	if !chans.Await(ctx, o.done) {
		return nil, nil, ctx.Err() // the snapshot ends after firstKeep
	}
	return o.snapshot, func() { k.release(o) }, o.err
}

func (k *Taker) release(o *order) {
	k.mu.Lock()
	o.users--
	unused := o.users == 0 && o.snapshot != nil && k.mu.known[o.snapshot.Timestamp] == nil
	k.mu.Unlock()
	if unused {
		o.snapshot.discard()
	}
}

// serve takes snapshots of a scope while requests wait for them.
func (k *Taker) serve(wanted scope) {
	for {
		k.mu.Lock()
		o := k.mu.next[wanted]
		k.mu.next[wanted] = nil
		if o == nil {
			delete(k.mu.next, wanted)
		}
		k.mu.Unlock()
		if o == nil {
			return
		}
		var restUntil time.Time
		o.snapshot, restUntil, o.err = k.take(wanted)
		close(o.done)
		chans.Await(k.running, time.After(time.Until(restUntil)))
	}
}

// take makes attempts until one succeeds.
func (k *Taker) take(wanted scope) (_ *Snapshot, restUntil time.Time, _ error) {
	ctx, cancel := context.WithTimeout(k.running, takeTimeout)
	defer cancel()
	k.mu.Lock()
	hold := min(max(minHold, 4*k.mu.lastHold), maxHold)
	k.mu.Unlock()
	for pause := 10 * time.Millisecond; ; pause *= 2 {
		c, err := k.newCapture(wanted, hold)
		if err != nil {
			return nil, time.Time{}, err
		}
		s, err := c.run(ctx)
		if err == nil {
			k.attempts.WithLabelValues("ok").Inc()
			return s, c.restUntil(), nil
		}
		k.attempts.WithLabelValues("failed").Inc()
		c.discard()
		switch epoch := kverror.NewerEpoch(err); {
		case err == errOtherVnode:
			wanted.vnode = AllVnodes
		case epoch > 0:
			_ = k.Refresh(ctx, epoch, 0) // otherwise the next attempt fails, too
		case !c.held:
			hold = min(2*hold, maxHold)
		}
		if !chans.Await(ctx, time.After(max(pause, time.Until(c.restUntil())))) {
			return nil, time.Time{}, errNoSnapshot(c.namespace, err)
		}
	}
}

func errNoSnapshot(ns *topology.Namespace, cause error) error {
	return kverror.Errorf(codes.Unavailable, kverror.ReasonNoSnapshot, "no snapshot of namespace %s could be taken: %s", ns.Name, kverror.AsError(cause).Message)
}

// timestampSlots: the timestamps of a node are equal to its incarnation modulo this number. So nodes do not choose the same one.
const timestampSlots = 1024

// newTimestamp returns one that is later than the clocks of the members.
func (k *Taker) newTimestamp(clocks hlc.Timestamp) hlc.Timestamp {
	k.mu.Lock()
	defer k.mu.Unlock()
	after := max(clocks, k.mu.lastTimestamp)
	k.mu.lastTimestamp = (after/timestampSlots+1)*timestampSlots + hlc.Timestamp(k.Self%timestampSlots)
	return k.mu.lastTimestamp
}

// describe names a node in front of its error.
func (k *Taker) describe(node uint64, err error) error {
	e := *kverror.AsError(err)
	e.Message = fmt.Sprintf("%s: %s", k.Topology().NodeName(node), e.Message)
	return &e
}
