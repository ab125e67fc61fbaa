// Package admission is the one entry through which a node's coordinator lets requests in. It holds them for the switch of a conversion, keeps
// them to the limits of their namespace and to the memory budget, sheds load, gives namespaces their fair shares, and accounts for what was
// served. It serves no request, and knows no protocol. docs/internals/requests.md lists the stages.
package admission

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/fairshare"
	"github.com/kvasirdb/kvasir/internal/node/pace"
	"github.com/kvasirdb/kvasir/internal/node/usage"
	"github.com/kvasirdb/kvasir/internal/transport/budget"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
)

// Config is what a Controller works with. All fields are required.
type Config struct {
	// Topology returns the topology in use. OnAdvance has a function called once when that changes.
	Topology  func() *topology.Topology
	OnAdvance func(func()) (stop func())
	// Refuse returns why the node must not serve now, or nil.
	Refuse func() error
	// Stalled returns for how long commits have been waiting for flushes or compactions, 0 if they are not.
	Stalled func() time.Duration
	// Size returns that of a namespace with a size limit, in the whole cluster.
	Size func(namespace uint32) uint64
	// Refused is told of requests that are refused as overload.
	Refused func(requests int)
	// MaxQueuedBytes is how much a namespace may have waiting for its fair share. Further requests do not wait.
	MaxQueuedBytes int
	Budget         *budget.Budget
	Window         *fairshare.Window
	Usage          *usage.Ledger
	SlowLog        *slowlog.Log
	Pacer          *pace.Pacer
	Metrics        prometheus.Registerer
}

// MaxRequests bounds the requests that are served at once. Under load fewer are served.
const MaxRequests = 16384

// Controller admits the requests of one node. It is safe for concurrent use.
type Controller struct {
	cfg  Config
	gate gate
	// load bounds all requests, and commits the writes among them.
	load, commits *limiter
	// limited counts the requests that wait for a rate limit, a throttle or memory.
	limited atomic.Int64
}

// New returns a controller.
func New(cfg Config) *Controller {
	c := &Controller{cfg: cfg, load: newLimiter(processorTarget, MaxRequests), commits: newLimiter(commitTarget, MaxRequests)}
	c.registerLimits()
	c.registerMemory()
	return c
}

// Kind is a class of requests, in the order of the first counters of package usage.
type Kind int

// The kinds. Deletes, batches, transactions and programs that write are of the kind Put.
const (
	Get Kind = iota
	Put
	Scan
	Kinds
)

// String returns the name of a kind in metrics.
func (k Kind) String() string { return [...]string{"get", "put", "scan"}[k] }

// Demand is what a request asks for.
type Demand struct {
	Kind Kind
	// Namespace is the name that the request has given. NamespaceID, unless it is 0, is the namespace that must still have that name.
	Namespace   string
	NamespaceID uint32
	// Verb names the request for people, and Key is the first of its keys.
	Verb string
	Key  []byte
	// Keys is how many it has, and Bytes its size. A request without keys is work of the node itself, which no limit holds up.
	Keys, Bytes int
	// MemoryBytes is what the request will take besides its message, which its port has counted.
	MemoryBytes int
	// Arrived is when the request arrived. StartBy, unless it is zero, is the time after which a write no longer gets a version.
	Arrived, StartBy time.Time
	// Adds is set if the request may make its namespace larger.
	Adds bool
	// Unmetered is set for the scans of backups, watches and links. The rate limit would break them, and they are no clients to yield to.
	Unmetered bool
	// Throttled is set if the request has been through AwaitThrottle.
	Throttled bool
	// WaitsLater is set if the request calls AwaitShare itself. A write that has its version is not held to StartBy: the rest of its wait is
	// like a delay of the network.
	WaitsLater bool
	// Patient is set for the programs of Redis clients, which neither repeat a request nor turn to another node. A refusal as overload is
	// tried again for them. A node that serves nothing else admits them, since it only passes them on to their proposer.
	Patient bool
}

// Waiter is the request as something that can wait. It need not have a goroutine of its own.
type Waiter interface {
	// Context says who asks, and Deadline when the request has to be answered.
	Context() context.Context
	Deadline() time.Time
	// Wait returns after a wake, or at the given time. It may return earlier.
	Wait(until time.Time)
	// Wake ends a Wait, and may continue the request in the calling goroutine. WakeLater leaves that to another goroutine.
	Wake()
	WakeLater()
	// Times says where the time of the request has gone.
	Times() *slowlog.Times
}

// Ticket is a request that counts as being served, from Admit to Leave. It must not be copied in between.
type Ticket struct {
	Demand
	// ReplyBytes is set by the request before it calls Charge.
	ReplyBytes int

	c      *Controller
	waiter Waiter
	// ctx says who asks. That of the waiter may change.
	ctx context.Context
	// namespace and account are nil if the request is not accounted for.
	namespace *topology.Namespace
	account   *usage.Account
	// served is the counter of the gate that the request has passed, or nil.
	served *atomic.Int64
	// memory has MemoryBytes, or is nil.
	memory *budget.Account
	// share is the request's place in the fair-share window since turn. It is zero while only one namespace is active. The request waits
	// for that place until inLineUntil at most.
	share             fairshare.Ticket
	turn, inLineUntil time.Time
}

// Admit takes a request through all stages, and returns its namespace, or nil if the node knows none of that name. The ticket has the demand,
// and is the caller's so that a request needs no allocation. Unless Admit fails, the caller must call Charge and Leave.
func (c *Controller) Admit(t *Ticket, w Waiter) (_ *topology.Namespace, err error) {
	t.c, t.waiter, t.ctx = c, w, w.Context()
	defer func() {
		if err != nil {
			t.releaseMemory()
			t.leaveGate()
			t.Charge(time.Now(), err)
		}
	}()
	if t.Keys > 0 && !t.Unmetered {
		c.cfg.Pacer.NoteClient(t.Arrived, t.Keys)
	}
	if err := t.awaitThrottle(); err != nil {
		return nil, err
	}
	ns, err := t.passGate()
	if err != nil {
		return nil, err
	}
	if err := t.checkNode(); err != nil {
		return nil, err
	}
	if err := t.awaitLimits(ns); err != nil {
		return nil, err
	}
	if err := t.awaitMemory(); err != nil {
		return nil, err
	}
	if err := t.ctx.Err(); err != nil { // the client may have sent the write to another node
		return nil, err
	}
	if err := t.passLimiters(); err != nil {
		return nil, err
	}
	if !t.WaitsLater {
		t.AwaitShare(time.Time{})
	}
	return ns, nil
}

// Leave gives up all that the request has held.
func (t *Ticket) Leave() {
	if t.HasShare() {
		t.c.cfg.Window.Release(&t.share, time.Since(t.turn))
	}
	if t.Kind == Put {
		t.c.commits.leave()
	}
	t.c.load.leave()
	t.releaseMemory()
	t.leaveGate()
}

// checkNode returns why the node does not serve the request.
func (t *Ticket) checkNode() error {
	if t.Patient {
		return nil
	}
	return t.c.cfg.Refuse()
}

// Patience is how long a patient request is tried again after refusals, as the client library would do it.
const Patience = time.Second

// passLimiters lets the request in unless the node is overloaded.
func (t *Ticket) passLimiters() error {
	var refusedAt time.Time
	for now := t.Arrived; ; now = time.Now() {
		err := t.enterLimiters(now)
		if err == nil {
			return nil
		}
		t.c.cfg.Refused(1)
		refusedAt = cmp.Or(refusedAt, time.Now())
		if !t.Patient || time.Since(refusedAt) > Patience || t.over() {
			return err
		}
		t.sleep(slowlog.Processor, rand.N(Patience/10))
	}
}

// Drain waits until no request is being served, or ctx ends.
func (c *Controller) Drain(ctx context.Context) error {
	ticker := time.NewTicker(5 * time.Millisecond)
	defer ticker.Stop()
	for c.limited.Load() > 0 || c.Busy() > 0 {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return fmt.Errorf("%d requests are still being served: %w", c.Busy(), ctx.Err())
		}
	}
	return nil
}

// Overloaded returns the error of a request that is refused because limit is reached.
func Overloaded(limit int64, format string, args ...any) error {
	return kverror.Errorf(codes.ResourceExhausted, kverror.ReasonOverloaded, "the node is overloaded: "+format, args...).With("limit", limit).RetryIn(50 * time.Millisecond)
}

// maxTurnWait bounds how long a request waits in one stage.
const maxTurnWait = 2 * time.Second

// patience returns until when a request may wait. One that still needs a version has to be given that by startBy.
func (t *Ticket) patience(startBy time.Time) time.Time {
	now := time.Now()
	most := min(maxTurnWait, t.waiter.Deadline().Sub(now)/2)
	if t.Kind == Put && !startBy.IsZero() {
		most = min(most, startBy.Sub(now)/4*3)
	}
	return now.Add(max(most, 0))
}

// over reports whether the request has to end now.
func (t *Ticket) over() bool {
	return t.waiter.Context().Err() != nil || !time.Now().Before(t.waiter.Deadline())
}

// sleep returns after a time, or when the request is over. The time is counted for a cause.
func (t *Ticket) sleep(cause slowlog.Cause, d time.Duration) {
	began := time.Now()
	for until := began.Add(d); time.Now().Before(until) && !t.over(); {
		t.waiter.Wait(until)
	}
	t.waiter.Times().Of[cause] += time.Since(began)
}
