// Package replica serves the records that a node stores: it joins the records it is sent (last write wins), is the acceptor of Paxos rounds,
// answers reads and scans, stores hints for hinted handoff, and refuses calls that do not fit the current topology. It never talks to other
// replicas.
package replica

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/fairshare"
	"github.com/kvasirdb/kvasir/internal/node/pace"
	"github.com/kvasirdb/kvasir/internal/node/snapshot"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// catchUpTimeout bounds how long a request waits for a newer topology.
const catchUpTimeout = time.Second

// Config is the configuration of a replica. Fields without a remark are required.
type Config struct {
	Self   uint64
	Store  *storage.Store
	Clock  *Clock
	Fence  *Fence
	Hints  *Hints
	Logger *slog.Logger
	// CatchUp fetches a topology of at least this epoch, from the given address if it can.
	CatchUp func(ctx context.Context, epoch uint64, address string) error
	// Refuse returns why the node must not serve at all, or nil.
	Refuse func() error
	// Load returns how busy the node is with its own work, 0 to 1. The credits of the nodes that send
	// hints follow it. Default: always 0.
	Load func() float64
	// HintBytesPerSecond is how many bytes of hints the node accepts when it is idle. Default 16 MiB.
	HintBytesPerSecond int
	// MaxStalledBytes is how many bytes of writes may wait while Stalled is above 0. Both may be zero, for no limit.
	MaxStalledBytes int64
	Stalled         func() time.Duration
	// Open reports whether a vnode that has been moving to this node since an epoch accepts records yet.
	// Default: always.
	Open func(namespace, vnode uint32, since uint64) bool
	// Pool runs the calls of a frame beside each other. May be nil.
	Pool *rpc.Pool
	// Address is the sender of this node's calls to itself. They may compare the records that bit rot has
	// left of a vnode, so that the vnode can be filled again.
	Address string
	// Applied returns the newest epoch that is on disk, and older than which no request runs. Default: Fence.Drained.
	Applied func() uint64
	// Cursor keeps or returns the key for a cursor of a Redis client. May be nil.
	Cursor func(*replicav1.Cursor) []byte
	// Relay and Propose pass a call to the coordinator of this node. They do not block. May be nil.
	Relay   func(call *replicav1.Call, done func(*replicav1.RelayResult))
	Propose func(epoch uint64, op *replicav1.Propose, done func(*replicav1.ProposeResult))
	// Window learns which namespaces the replica serves. May be nil.
	Window *fairshare.Window
	// Images are this node's parts of snapshots. May be nil if no call asks for one.
	Images *snapshot.Images
	// PartitionFull reports whether a partition has reached its greatest size. May be nil.
	PartitionFull func(p storage.Place, partition []byte) bool
	// Pacer is that of the node. Default: one that sees no clients.
	Pacer *pace.Pacer
}

// Replica serves one node's records. It is safe for concurrent use.
//
// Invariant OnlyOwnersServe: a call is served only in an epoch and phase in which the node is one of the
// vnode's replicas.
type Replica struct {
	cfg Config
	// run distinguishes this run of the process from others.
	run uint64
	// refused counts the calls that were refused for a promise.
	refused atomic.Uint64
	// refusedClosed counts those that were refused because a log was closed.
	refusedClosed atomic.Uint64
	credits       *hintCredits
	readMemory    *readMemory
	// calls is how many are being served.
	calls        atomic.Int64
	writeBuffers sync.Pool
	// waitingBytes is the size of the writes that are not on disk yet.
	waitingBytes atomic.Int64
	keyFences    keyFences
}

func New(cfg Config) *Replica {
	cfg.Pacer = cmp.Or(cfg.Pacer, new(pace.Pacer))
	if cfg.Open == nil {
		cfg.Open = func(uint32, uint32, uint64) bool { return true }
	}
	if cfg.Load == nil {
		cfg.Load = func() float64 { return 0 }
	}
	if cfg.Applied == nil {
		cfg.Applied = cfg.Fence.Drained
	}
	return &Replica{cfg: cfg, run: rand.Uint64(), credits: newHintCredits(cfg.HintBytesPerSecond), readMemory: newReadMemory()}
}

// HintCredits returns how many bytes of hints the replica has accepted, and the credit that it granted last.
func (r *Replica) HintCredits() (taken, granted uint64) { return r.credits.totals() }

// frame is a frame of calls that is being served.
type frame struct {
	*Replica
	topology *topology.Topology
	sender   string // its address
	arrived  time.Time
	applies  []*replicav1.Call
	reply    func(*replicav1.Reply)
}

// Handle serves a frame of calls from a peer whose gRPC server is at address, as an rpc.FrameHandler does.
// It answers pings and reads of cached records at once. All writes of the frame become one commit.
func (r *Replica) Handle(ctx context.Context, address string, calls []*replicav1.Call, reply func(*replicav1.Reply)) (rest func()) {
	f := frame{Replica: r, sender: address, arrived: time.Now(), reply: reply}
	f.noteClients(calls)
	switch left := f.serveImmediate(calls); {
	case slices.ContainsFunc(left, awaitsRows):
		return func() { f.serveAwaiting(ctx, left) }
	case len(left) > 0:
		return func() { f.serve(ctx, left) }
	}
	return nil
}

// noteClients tells the pacer if calls come from a node that has clients. A proposer coordinates what such a node passes on, so those
// clients count as its own, and its replicas hear of them.
func (f *frame) noteClients(calls []*replicav1.Call) {
	for _, c := range calls {
		switch {
		case !c.GetHasClients():
		case c.GetPropose() != nil || c.GetRelay() != nil:
			f.cfg.Pacer.NoteClient(f.arrived, 1)
		default:
			f.cfg.Pacer.NotePeer(f.arrived)
		}
	}
}

// serveImmediate answers the calls that do not have to wait for anything, and returns the others. Pings are among
// them: a peer that gets no reply to a ping closes the connection, with all calls on it.
func (f *frame) serveImmediate(calls []*replicav1.Call) (left []*replicav1.Call) {
	calls = slices.DeleteFunc(calls, func(c *replicav1.Call) bool {
		if op := c.GetPropose(); op != nil && f.cfg.Propose != nil {
			id, reply := c.GetId(), f.reply
			f.cfg.Propose(c.GetEpoch(), op, func(r *replicav1.ProposeResult) {
				reply(&replicav1.Reply{Id: id, Result: &replicav1.Reply_Propose{Propose: r}})
			})
			return true
		}
		if c.GetRelay() != nil && f.cfg.Relay != nil {
			id, reply := c.GetId(), f.reply
			f.cfg.Relay(c, func(r *replicav1.RelayResult) {
				reply(&replicav1.Reply{Id: id, Result: &replicav1.Reply_Relay{Relay: r}})
			})
			return true
		}
		if op := c.GetConfirm(); op != nil {
			f.confirm(op)
			f.answer(c, &replicav1.Reply{}, nil)
			return true
		}
		if c.GetPing() == nil {
			return false
		}
		f.answer(c, &replicav1.Reply{Result: &replicav1.Reply_Ping{Ping: &replicav1.PingResult{WallMs: uint64(f.cfg.Clock.Wall())}}}, nil)
		return true
	})
	if len(calls) == 0 {
		return nil
	}
	pinned := f.pinNow(calls)
	if pinned == nil {
		return calls
	}
	defer pinned.release()
	f.topology = pinned.topology
	return slices.DeleteFunc(calls, func(c *replicav1.Call) bool {
		reply, err := f.readCached(c)
		if reply == nil && err == nil {
			return false
		}
		f.answer(c, reply, err)
		return true
	})
}

// ReadCached answers a call of this node to itself if it reads a cached record. It returns nil for other
// calls, and if the call has to wait or is refused.
func (r *Replica) ReadCached(call *replicav1.Call) *replicav1.Reply {
	if call.GetRead() == nil {
		return nil
	}
	pinned := r.pinNow([]*replicav1.Call{call})
	if pinned == nil {
		return nil
	}
	defer pinned.release()
	f := frame{Replica: r, topology: pinned.topology, sender: r.cfg.Address}
	reply, _ := f.readCached(call)
	return reply
}

// pinNow pins the present topology, or returns nil if the calls are refused or have to wait for a newer one.
func (r *Replica) pinNow(calls []*replicav1.Call) *pinned {
	if r.cfg.Refuse() != nil || newestEpoch(calls) > r.cfg.Fence.Topology().Epoch {
		return nil
	}
	return r.cfg.Fence.pin()
}

// pin pins the present topology, after it has caught up with the newest epoch that the calls were routed by.
func (f *frame) pin(ctx context.Context, calls []*replicav1.Call) (*pinned, error) {
	if err := f.cfg.Refuse(); err != nil {
		return nil, err
	}
	if have, want := f.cfg.Fence.Topology().Epoch, newestEpoch(calls); want > have {
		ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
		defer cancel()
		if err := f.cfg.CatchUp(ctx, want, f.sender); err != nil {
			return nil, kverror.Errorf(codes.Unavailable, kverror.ReasonEpochAhead,
				"this node has epoch %s and cannot fetch epoch %s: %s", topology.EpochString(have), topology.EpochString(want), err)
		}
	}
	return f.cfg.Fence.pin(), nil
}

func newestEpoch(calls []*replicav1.Call) (newest uint64) {
	for _, c := range calls {
		newest = max(newest, c.GetEpoch())
	}
	return newest
}

// serve answers the calls of a frame, and returns when all are answered.
func (f *frame) serve(ctx context.Context, calls []*replicav1.Call) {
	f.calls.Add(int64(len(calls)))
	defer f.calls.Add(-int64(len(calls)))
	pinned, err := f.pin(ctx, calls)
	if err != nil {
		for _, c := range calls {
			f.answer(c, nil, err)
		}
		return
	}
	defer pinned.release()
	f.topology = pinned.topology
	// Reads may wait for a commit that is being synced, a promise even for writes. The writes of the frame
	// must not wait for them. So each of the other calls has a goroutine.
	var others sync.WaitGroup
	for _, c := range calls {
		switch {
		case c.GetApply() != nil:
			f.applies = append(f.applies, c)
			for _, entry := range c.GetApply().GetEntries() {
				f.readMemory.note(c.GetApply().GetNamespace(), len(entry.GetRecord()))
			}
		case len(calls) == 1:
			f.serveOne(ctx, c)
		default:
			f.cfg.Pool.GoFor(&others, func() { f.serveOne(ctx, c) })
		}
	}
	clear(calls) // a call of this node to itself leads to its reply, which must not stay in memory until the slowest call has ended
	f.apply()
	others.Wait()
}

// serveOne answers a call that writes no records.
func (f *frame) serveOne(ctx context.Context, c *replicav1.Call) {
	var reply *replicav1.Reply
	err := error(kverror.Errorf(codes.Unimplemented, kverror.ReasonUnknownOperation, "this node does not know the operation: upgrade it"))
	switch op := c.GetOperation().(type) {
	case *replicav1.Call_Read:
		f.serveRead(ctx, c, op.Read)
		return
	case *replicav1.Call_Scan:
		reply, err = f.scan(c, op.Scan)
	case *replicav1.Call_Collect:
		reply, err = f.collect(ctx, c, op.Collect)
	case *replicav1.Call_Digest:
		reply, err = f.digest(ctx, c, op.Digest)
	case *replicav1.Call_List:
		reply, err = f.list(c, op.List)
	case *replicav1.Call_Changes:
		reply, err = f.changes(c, op.Changes)
	case *replicav1.Call_Held:
		reply, err = f.held(op.Held)
	case *replicav1.Call_Cursor:
		reply, err = &replicav1.Reply{Result: &replicav1.Reply_Cursor{Cursor: &replicav1.CursorResult{Key: f.cfg.Cursor(op.Cursor)}}}, nil
	}
	f.answer(c, reply, err)
}

func (f *frame) answer(c *replicav1.Call, reply *replicav1.Reply, err error) {
	if err != nil {
		reply = &replicav1.Reply{Error: f.asError(err).Proto()}
	}
	reply.Id, reply.Shared = c.GetId(), f.cfg.Window != nil && f.cfg.Window.Shared()
	f.reply(reply)
}

// asError says what a failure, mostly one of the store, means for the caller.
func (r *Replica) asError(err error) *kverror.Error {
	var e *kverror.Error
	if errors.As(err, &e) {
		return e
	}
	code, reason := codes.Internal, kverror.ReasonInternal
	switch {
	case errors.Is(err, storage.ErrDiskFull):
		code, reason = codes.ResourceExhausted, kverror.ReasonDiskFull
	case errors.Is(err, storage.ErrCorrupt):
		code, reason = codes.DataLoss, kverror.ReasonCorrupt
	}
	e = kverror.Errorf(code, reason, "%s: %s", r.cfg.Fence.Topology().NodeName(r.cfg.Self), err)
	if reason == kverror.ReasonDiskFull {
		e.RetryAfter = 5 * time.Second
	}
	return e
}
