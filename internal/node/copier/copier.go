// Package copier keeps a namespace equal to another one, of any kind and in any cluster. It reads an ordered watch, and scans the source
// between its changes, as DBLog does (Andreakis and Papapanagiotou, 2020). It decides nothing: the leader of the orchestrators starts it,
// keeps its checkpoints and stops it. internal/control/cutover/DESIGN.md has the rules.
package copier

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	"github.com/kvasirdb/kvasir/internal/node/pace"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/snapshot"
	"github.com/kvasirdb/kvasir/internal/node/usage"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Config is what a Service works with. All fields are required.
type Config struct {
	Self        uint64
	Topology    func() *topology.Topology
	Clock       *replica.Clock
	Coordinator *coordinator.Coordinator
	// Refresh fetches a topology of at least an epoch. Applied returns the epoch that is on disk.
	Refresh func(ctx context.Context, epoch uint64, addresses ...string) error
	Applied func() uint64
	// Connect returns a client of this cluster. Dial opens connections to other clusters.
	Connect func(context.Context, ...client.Option) (*client.Client, error)
	Dial    rpc.Dialer
	// BytesPerSecond bounds a scan.
	BytesPerSecond int
	Pacer          *pace.Pacer
	Usage          *usage.Ledger
	Snapshots      *snapshot.Taker
	// CheckSpace returns an error while the nodes have no disk space for copies.
	CheckSpace func() error
}

// Service implements adminv1.CopierServiceServer.
type Service struct {
	adminv1.UnimplementedCopierServiceServer
	Config
}

// quietPoll is how often Quiesce looks whether it can answer.
const quietPoll = 2 * time.Millisecond

// Quiesce implements adminv1.CopierServiceServer.
func (s *Service) Quiesce(ctx context.Context, r *adminv1.QuiesceRequest) (*adminv1.QuiesceResponse, error) {
	if r.GetIncarnation() != s.Self {
		return nil, kverror.Errorf(codes.Unavailable, kverror.ReasonWrongPeer, "another data directory answers at its address")
	}
	if err := s.Refresh(ctx, r.GetEpoch()); err != nil {
		return nil, err
	}
	ns := s.Topology().Namespace(r.GetNamespace())
	held := ns != nil && ns.Cutover == topology.Held
	for s.Applied() < r.GetEpoch() || held && !s.Coordinator.Admission.Quiet(ns.Name) {
		if !sleep(ctx, quietPoll) {
			return nil, ctx.Err()
		}
	}
	now, err := s.Clock.Tick()
	return &adminv1.QuiesceResponse{Now: uint64(now)}, err
}

// heartbeat is the longest time between two responses.
const heartbeat = time.Second

// RunCopier implements adminv1.CopierServiceServer.
func (s *Service) RunCopier(stream grpc.BidiStreamingServer[adminv1.RunCopierRequest, adminv1.RunCopierResponse]) error {
	r, err := stream.Recv()
	if err != nil {
		return err
	}
	group, ctx := errgroup.WithContext(stream.Context())
	c, err := s.newCopier(ctx, r)
	if err != nil {
		return err
	}
	go func() { // it ends with the stream
		if stop, err := stream.Recv(); err == nil {
			c.stopAt.Store(stop.GetStopAt())
			signal(c.stopping)
		}
	}()
	group.Go(func() error { return c.run(ctx) })
	group.Go(func() (err error) {
		for ; err == nil; err = cmp.Or(ctx.Err(), stream.Send(c.progress())) {
			select {
			case <-ctx.Done():
			case <-c.changed:
			case <-time.After(heartbeat):
			}
		}
		return err
	})
	if err = group.Wait(); errors.Is(err, client.ErrTokenTooOld) {
		return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonTokenTooOld, "%s", err)
	} else if e, ok := errors.AsType[*client.Error](err); ok { // its reason is not about this request
		return kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "%s", e.Message)
	}
	return err
}

// copier is one term of copying. One goroutine runs it.
type copier struct {
	*Service
	term           uint64
	source, target *topology.Namespace
	route          *topologyv1.PeerRoute
	handedOver     bool
	// from is a client of the source's cluster, and own one of this.
	from, own *client.Client
	// at is replaced, and never changed.
	at *topologyv1.Checkpoint
	// log and view are nil unless the target is a standby that may be promoted. pages is nil unless their keys change.
	log   *redoLog
	view  *standbyView
	pages *pageMover
	// nextPage is when the scan may continue.
	nextPage time.Time
	// began is later than all clocks of the source when this term began. The watermark would not do: a new feed lacks the writes of the
	// seconds between that and its own beginning.
	began uint64
	// aheadMs is the most by which the source's clock was seen to be ahead.
	aheadMs int64

	stopAt            atomic.Uint64
	stopping, changed chan struct{}
	mu                struct {
		sync.Mutex
		progress adminv1.RunCopierResponse
		// current is what the source's clock showed at the last watermark, by this node's monotonic clock.
		current time.Time
	}
}

var errOtherTerm = kverror.Errorf(codes.Aborted, kverror.ReasonNamespaceChanged, "another copier has been named")

func (s *Service) newCopier(ctx context.Context, r *adminv1.RunCopierRequest) (*copier, error) {
	var source topology.Namespace
	err := s.Refresh(ctx, r.GetTerm())
	if err == nil && r.GetSource() != nil {
		source, err = topology.NamespaceFromProto(r.GetSource())
	}
	if err != nil {
		return nil, err
	}
	c := &copier{
		Service: s, term: r.GetTerm(), source: &source, target: s.Topology().NamespaceByID(r.GetCheckpoint().GetTarget()), route: r.GetRoute(),
		handedOver: r.GetHandedOver(), at: r.GetCheckpoint(), stopping: make(chan struct{}, 1), changed: make(chan struct{}, 1),
	}
	if c.target == nil || c.target.CopierTerm != c.term {
		return nil, errOtherTerm
	}
	if r.GetSource() == nil { // a promotion, whose redo log is from a namespace of the same kind
		c.source = c.target
	}
	if c.target.Replaces == 0 {
		c.log, c.view = &redoLog{copier: c}, &standbyView{copier: c}
	} else if source.HasHeads() && c.target.HasHeads() && source.Partition != c.target.Partition {
		c.pages = &pageMover{copier: c}
	}
	c.mu.current = time.Now()
	return c, nil
}

func (c *copier) run(ctx context.Context) (err error) {
	if c.own, err = c.Connect(ctx); err != nil {
		return err
	}
	defer c.own.Close()
	if c.log != nil {
		if err := c.log.open(ctx); err != nil {
			return err
		}
		defer c.view.close(ctx)
		if c.reached(0); c.target.Standby.Role == topology.Promoting {
			return c.promote(ctx)
		}
	}
	if c.from = c.own; c.route != nil {
		options := []client.Option{client.WithDialer(c.Dial), client.WithTimeout(remoteTimeout)}
		if tls := rpc.PeerTLS(c.route.GetAuthority()); tls != nil {
			options = append(options, client.WithTLS(tls), client.WithToken(c.route.GetToken()))
		}
		if c.from, err = client.New(ctx, c.route.GetEndpoints(), options...); err != nil {
			return err
		}
		defer c.from.Close()
	}
	return c.follow(ctx)
}

// remoteTimeout is how long another cluster may take for a page.
const remoteTimeout = time.Minute

// clockMargin is more than the clocks of a cluster's nodes differ.
const clockMargin = 2 * replica.MaxOffset * time.Millisecond

// promote stops once this cluster's clocks have passed all timestamps that the source can have issued by now (rule 11).
func (c *copier) promote(ctx context.Context) error {
	floor := hlc.Timestamp(c.at.GetWatermark()) + 1
	if !c.handedOver && !mutant.On("promotion-below-the-source") { // otherwise it has served nothing after the watermark
		floor = max(floor, hlc.At(c.Clock.Now()+max(c.log.head.GetAheadMs(), 0)+clockMargin.Milliseconds()))
	}
	sleep(ctx, time.Duration(floor.Millis()-c.Clock.Now())*time.Millisecond+clockMargin/2)
	c.report(func(p *adminv1.RunCopierResponse) { p.Stopped, p.Floor = ctx.Err() == nil, uint64(floor) })
	<-ctx.Done()
	return ctx.Err()
}

func (c *copier) moment() uint64 { return topology.MomentOf(c.at) }

// advance replaces the checkpoint.
func (c *copier) advance(change func(*topologyv1.Checkpoint)) {
	c.at = proto.CloneOf(c.at)
	change(c.at)
}

// reached reports the checkpoint. age is that of the last change or watermark, or 0 if that is the same as before.
func (c *copier) reached(age time.Duration) {
	c.report(func(p *adminv1.RunCopierResponse) {
		if p.Checkpoint, p.Moment = c.at, c.moment(); age != 0 {
			c.mu.current = time.Now().Add(-age)
		}
	})
}

// stall reports why the copier makes no progress, or "" that it does.
func (c *copier) stall(why string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.progress.Stalled = why
}

func (c *copier) report(change func(*adminv1.RunCopierResponse)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change(&c.mu.progress)
	signal(c.changed)
}

func (c *copier) progress() *adminv1.RunCopierResponse {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.progress.LagMs = uint64(time.Since(c.mu.current).Milliseconds())
	return proto.CloneOf(&c.mu.progress)
}

// retryPause is the pause after a failure.
const retryPause = 200 * time.Millisecond

// insist calls a function until it succeeds, or another term has begun. Each call may be repeated without harm.
func (c *copier) insist(ctx context.Context, try func(context.Context) error) error {
	for failed := false; ; failed = true {
		short, cancel := context.WithTimeout(ctx, remoteTimeout)
		err := try(short)
		cancel()
		switch {
		case err == nil && failed:
			c.stall("")
			fallthrough
		case err == nil, kverror.AsError(err).Reason == kverror.ReasonNamespaceChanged, errors.Is(err, client.ErrNamespaceNotFound):
			return err
		}
		if c.stall(err.Error()); !sleep(ctx, retryPause) {
			return ctx.Err()
		}
	}
}

// awaitSpace waits until the nodes have disk space for copies, and reports that as the reason of a stall.
func (c *copier) awaitSpace(ctx context.Context) error {
	return c.insist(ctx, func(context.Context) error { return c.CheckSpace() })
}

func signal(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// sleep reports false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool { return chans.Await(ctx, time.After(d)) }
