package clusterlink

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

const (
	checkpointInterval = time.Second
	// takeoverAfter is how old a checkpoint must be for another puller to take the share.
	takeoverAfter = 4 * time.Second
	// leaseTime is for how long after a checkpoint its puller may store records. That is less than replicas wait before they use a new
	// certificate (rule 6).
	leaseTime = 10 * time.Second
	// idleTimeout is after how much silence a stream that has caught up counts as broken.
	idleTimeout = 10 * time.Second
	// copyTimeout is enough for the largest page at a few kbit/s. The stream on the same connection notices a broken line.
	copyTimeout = 12 * time.Hour
	retryPause  = 250 * time.Millisecond
)

var (
	errNoSuchShare = errors.New("the link has fewer shares")
	errNoLease     = errors.New("the share cannot be pulled by this node now")
)

// puller brings one share of a link's keys into this cluster, for as long as it holds the lease.
type puller struct {
	*Service
	link   *topology.Link
	holder uint64
	of     *replicav1.LinkShare
	window joinWindow
	mu     struct {
		sync.Mutex
		checkpoint *replicav1.LinkCheckpoint
		// gaps counts the copies that were begun. worked is when the stream last advanced.
		gaps   int
		worked time.Time
		// These are from the last renewal of the lease.
		complete hlc.Timestamp
		progress *replicav1.LinkProgress
		leaseEnd time.Time
	}
}

func (s *Service) pull(ctx context.Context, l *topology.Link, share int) {
	s.metrics.begin(l)
	for ; ctx.Err() == nil; sleep(ctx, checkpointInterval) {
		p := &puller{Service: s, link: l, holder: rand.Uint64() | 1, of: &replicav1.LinkShare{Link: l.ID, Share: uint32(share)}}
		switch err := p.acquire(ctx); {
		case errors.Is(err, errNoSuchShare):
			return
		case err == nil:
			p.run(ctx)
		}
	}
}

// acquire takes the lease of the share, and its checkpoint.
func (p *puller) acquire(ctx context.Context) error {
	progress, err := p.change(ctx, func(_ *replicav1.LinkProgress, c *replicav1.LinkCheckpoint) bool {
		age := time.Duration(p.cfg.Clock.Now()-c.RenewedMs) * time.Millisecond
		free := c.Holder == 0 || age.Abs() > takeoverAfter
		c.Holder, c.RenewedMs = p.holder, p.cfg.Clock.Now()
		return free
	})
	if err == nil {
		p.of.Term, p.of.Shares = progress.PeerTerm, uint32(len(progress.Checkpoints))
		p.mu.checkpoint, p.mu.worked = progress.Checkpoints[p.of.Share], time.Now()
	}
	return err
}

// save stores the checkpoint, and gives the lease to a holder: this one, or 0.
func (p *puller) save(ctx context.Context, holder uint64) error {
	p.mu.Lock()
	next := proto.CloneOf(p.mu.checkpoint)
	p.mu.Unlock()
	next.Holder, next.RenewedMs = holder, p.cfg.Clock.Now()
	_, err := p.change(ctx, func(progress *replicav1.LinkProgress, c *replicav1.LinkCheckpoint) bool {
		progress.Checkpoints[p.of.Share] = next
		return c.Holder == p.holder
	})
	return err
}

// change changes the stored checkpoint and renews the lease, unless f reports false.
func (p *puller) change(ctx context.Context, f func(*replicav1.LinkProgress, *replicav1.LinkCheckpoint) bool) (*replicav1.LinkProgress, error) {
	began := time.Now()
	st, err := p.states.update(ctx, p.link.NamespaceID, p.link.Term, func(st state) error {
		switch progress := st.Links[p.link.ID]; {
		case progress.GetPeerTerm() == 0:
			return errNoLease
		case int(p.of.Share) >= len(progress.Checkpoints):
			return errNoSuchShare
		case !f(progress, progress.Checkpoints[p.of.Share]):
			return errNoLease
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.complete, p.mu.progress, p.mu.leaseEnd = st.complete(), st.Links[p.link.ID], began.Add(leaseTime)
	return p.mu.progress, nil
}

// run pulls until ctx ends or the lease is lost.
func (p *puller) run(ctx context.Context) {
	working, stop := context.WithCancel(ctx)
	var workers sync.WaitGroup
	workers.Go(func() { p.keepPulling(working) })
	for sleep(ctx, checkpointInterval) && !errors.Is(p.save(ctx, p.holder), errNoLease) {
	}
	stop()
	workers.Wait()
	last, cancel := context.WithTimeout(context.Background(), checkpointInterval)
	defer cancel()
	_ = p.save(last, 0) // otherwise the next puller waits for takeoverAfter, and repeats a second
}

func (p *puller) keepPulling(ctx context.Context) {
	from := &peer{link: p.link, line: line{dialer: p.cfg.Dial, minSilence: idleTimeout}, turn: int(p.of.Share)}
	for ; ctx.Err() == nil; sleep(ctx, retryPause) {
		p.mu.Lock()
		progress := p.mu.progress
		idle := progress.Problem != "" || progress.Report.GetPaused() // the supervisor says why, and notices the end
		if idle {
			p.mu.checkpoint.Problem, p.mu.worked = "", time.Now()
		}
		p.mu.Unlock()
		if idle {
			continue
		}
		err := from.connect(ctx, progress.Report)
		if err == nil {
			group, ctx := errgroup.WithContext(ctx)
			begun := make(chan struct{}, 1)
			group.Go(func() error { return from.keepAlive(ctx, from.conn) })
			group.Go(func() error { return p.follow(ctx, from, begun) })
			group.Go(func() error { return p.copy(ctx, replicav1.NewClusterLinkServiceClient(from.conn), begun) })
			err = group.Wait()
		}
		if from.hangUp(); ctx.Err() == nil {
			problem, _ := from.explain(err)
			p.hindered(problem)
		}
	}
}

// hindered notes a problem, once it has lasted.
func (p *puller) hindered(problem string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.mu.worked) > patience+reportTimeout {
		p.mu.checkpoint.Problem = strings.ToValidUTF8(problem, "?")
	}
}

// follow stores the changes of one stream. It signals each position, since a copy may only begin after one. It always returns an error.
func (p *puller) follow(ctx context.Context, from *peer, positioned chan<- struct{}) error {
	p.mu.Lock()
	token, seen := p.mu.checkpoint.Position.GetToken(), p.mu.checkpoint.Newest
	p.mu.Unlock()
	flowed := time.Now()
	for resp, err := range batches(ctx, from, &replicav1.PullRequest{Namespace: p.link.Namespace, Of: p.of, Token: token}) {
		if err == nil {
			err = p.store(ctx, resp.Changes, hlc.Timestamp(seen))
		}
		if err != nil {
			return err
		}
		if resp.Position != nil {
			from.observeDelay(p.advance(resp))
			chans.Signal(positioned)
		}
		if resp.Stalled == "" {
			flowed = time.Now()
		} else if time.Since(flowed) > idleTimeout { // that node may be cut off from the others
			return errors.New(resp.Stalled)
		}
	}
	return io.ErrUnexpectedEOF
}

// advance moves the checkpoint past a response whose changes are stored. It returns how far the share is behind, at least.
func (p *puller) advance(resp *replicav1.PullResponse) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.mu.checkpoint
	if resp.Gap && !mutant.On("link-ignores-gaps") { // rule 7
		beginCopy(c)
		p.mu.gaps++
	}
	c.Position, c.LagMs = resp.Position, uint64(max(0, p.cfg.Clock.Now()+p.mu.progress.ClockAheadMs-hlc.Timestamp(resp.Position.Sent).Millis()))
	if resp.Stalled == "" && !c.Copying {
		c.Problem, p.mu.worked = "", time.Now()
	}
	return time.Duration(max(c.LagMs, p.mu.progress.CopyingMs)) * time.Millisecond
}

// copy makes the copies that become due. It always returns an error.
func (p *puller) copy(ctx context.Context, from replicav1.ClusterLinkServiceClient, positioned <-chan struct{}) error {
	for chans.Await(ctx, positioned) {
		for more := true; more; {
			var err error
			if more, err = p.copyPage(ctx, from); err != nil {
				return err
			}
		}
	}
	return ctx.Err()
}

func (p *puller) copyPage(ctx context.Context, from replicav1.ClusterLinkServiceClient) (more bool, _ error) {
	p.mu.Lock()
	c, gaps := p.mu.checkpoint, p.mu.gaps
	due, seen := c.Copying, hlc.Timestamp(c.NewestBeforeCopy)
	request := &replicav1.CopyRequest{Namespace: p.link.Namespace, Of: p.of, ResumeToken: c.CopyToken, After: uint64(p.mu.complete)}
	p.mu.Unlock()
	if !due {
		return false, nil
	}
	short, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()
	page, err := from.Copy(short, request)
	if err == nil {
		err = p.store(ctx, page.Changes, seen)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil || gaps != p.mu.gaps {
		return true, err
	}
	c.CopyToken, c.Problem, p.mu.worked = page.ResumeToken, "", time.Now()
	if c.Copying = len(c.CopyToken) > 0; !c.Copying {
		p.metrics.copies.WithLabelValues(p.link.Name, p.link.Namespace).Inc()
	}
	return c.Copying, nil
}
