// Package scrub is data scrubbing, as in ZFS: it slowly reads all data on disk to find bit rot, and restores lost records from other
// replicas. Package storage verifies the checksums and quarantines the damaged key ranges.
package scrub

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/kvasirdb/kvasir/internal/node/antientropy"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

const (
	// firstScrub is how long after the start of a process the first scrub begins.
	firstScrub = time.Hour
	// retryRefill is the pause before the repair of bit rot is tried again.
	retryRefill = 5 * time.Second
	// scrubBurst is how many bytes a scrub may read at once.
	scrubBurst = 4 << 20
)

// Config is the configuration of a Scrubber. All fields are required.
type Config struct {
	DataDir        string
	Cycle          time.Duration // the pause between two scrubs, and the longest that one should take
	BytesPerSecond int64         // the lowest rate of reading
	Store          *storage.Store
	Fence          *replica.Fence
	Repairer       *antientropy.Repairer
	Logger         *slog.Logger
	Fatal          func(error)
}

// Scrubber scrubs and repairs one store.
type Scrubber struct {
	cfg  Config
	wake chan struct{}
	// Rounds counts the scrubs that have ended, and Bytes what they have read.
	Rounds, Bytes atomic.Uint64
	// progress is how far the present scrub is.
	progress struct {
		sync.Mutex
		done, total uint64
	}
}

// New returns a Scrubber. The caller runs Run and Repair.
func New(cfg Config) *Scrubber { return &Scrubber{cfg: cfg, wake: make(chan struct{}, 1)} }

// Start begins a scrub at once, if none is running.
func (s *Scrubber) Start() { chans.Signal(s.wake) }

// Run scrubs once in each cycle until ctx ends.
func (s *Scrubber) Run(ctx context.Context) {
	for wait := min(firstScrub, s.cfg.Cycle); ; wait = s.cfg.Cycle {
		select {
		case <-ctx.Done():
			return
		case <-time.After(wait):
		case <-s.wake:
		}
		if err := s.scrub(ctx); err != nil && ctx.Err() == nil {
			s.cfg.Logger.Error("a scrub has failed", "err", err)
		}
	}
}

func (s *Scrubber) scrub(ctx context.Context) error {
	total := s.cfg.Store.Metrics().DiskSpaceUsage()
	s.setProgress(0, total)
	defer s.setProgress(0, 0)
	perSecond := max(float64(s.cfg.BytesPerSecond), float64(total)/s.cfg.Cycle.Seconds())
	limiter := rate.NewLimiter(rate.Limit(perSecond), max(scrubBurst, int(perSecond)))
	read := uint64(0)
	_, err := s.cfg.Store.BitRot.Scrub(ctx, func(ctx context.Context, n int) error {
		s.Bytes.Add(uint64(n))
		read += uint64(n)
		s.setProgress(read, total)
		return limiter.WaitN(ctx, min(n, limiter.Burst()))
	}, s.check)
	if err != nil {
		return err
	}
	s.Rounds.Add(1)
	return nil
}

func (s *Scrubber) setProgress(done, total uint64) {
	s.progress.Lock()
	s.progress.done, s.progress.total = done, total
	s.progress.Unlock()
}

// Progress returns how far the present scrub is, 0 when none is running.
func (s *Scrubber) Progress() float64 {
	s.progress.Lock()
	defer s.progress.Unlock()
	if s.progress.total == 0 {
		return 0
	}
	return min(1, float64(s.progress.done)/float64(s.progress.total))
}

// check refuses records that are stored in another vnode than that of their key.
func (s *Scrubber) check(p storage.Place, key []byte) error {
	t := s.cfg.Fence.Topology()
	ns := t.NamespaceByID(p.Namespace)
	if !t.Formed() || ns == nil {
		return nil
	}
	if v := t.VnodeOf(ns, key); v != p.Vnode {
		return fmt.Errorf("lies in vnode %d, its key is of vnode %d", p.Vnode, v)
	}
	return nil
}

// Repair repairs bit rot until ctx ends: it removes damaged data and fills the gap from other nodes. If the
// store is too damaged for that, Repair marks it as damaged and ends the process.
func (s *Scrubber) Repair(ctx context.Context) {
	store := s.cfg.Store
	var loops sync.WaitGroup
	defer loops.Wait()
	fill := make(chan struct{}, 1)
	loops.Go(func() {
		s.retryLoop(ctx, store.BitRot.NeedsRepair(), "what bit rot took cannot be cut out yet", func() error {
			err := store.BitRot.Repair(ctx, s.check)
			chans.Signal(fill) // with what was cut out, whatever was not
			return err
		})
	})
	loops.Go(func() {
		s.retryLoop(ctx, fill, "vnodes that lost records to bit rot cannot be filled yet", func() error { return s.refill(ctx) })
	})
	select {
	case <-ctx.Done():
	case <-store.BitRot.Damaged():
		s.failStore()
	}
}

// retryLoop does work whenever there is a call, and repeats it after a pause if it failed, until ctx ends.
func (s *Scrubber) retryLoop(ctx context.Context, call <-chan struct{}, failing string, work func() error) {
	var retry <-chan time.Time
	for logged := ""; ; {
		select {
		case <-ctx.Done():
			return
		case <-call:
		case <-retry:
		}
		retry = nil
		err := work()
		switch {
		case ctx.Err() != nil:
			return
		case err == nil:
			logged = ""
			continue
		case err.Error() != logged:
			logged = err.Error()
			s.cfg.Logger.Error(failing, "err", err)
		}
		retry = time.After(retryRefill)
	}
}

// refill fills the vnodes that a quarantine covers, and lifts the quarantine.
func (s *Scrubber) refill(ctx context.Context) error {
	store := s.cfg.Store
	for _, q := range store.Quarantines.List() {
		if !q.Cut {
			continue
		}
		if err := s.cfg.Repairer.Refill(ctx, q.Covers); err != nil {
			return err
		}
		if err := store.Quarantines.Lift(q.ID); err != nil {
			return err
		}
		s.cfg.Logger.Info("records that were lost to bit rot are complete again", "keys", q.String())
	}
	return nil
}

// failStore ends the process. When it starts again, an empty store takes the place of the damaged one and is
// filled from other nodes.
func (s *Scrubber) failStore() {
	err := fmt.Errorf("data directory %s is too damaged to be repaired: %s", s.cfg.DataDir, s.cfg.Store.BitRot.Damage())
	if gerr := s.cfg.Store.BitRot.MarkDamaged(); gerr != nil {
		err = fmt.Errorf("%w (and cannot be marked as damaged: %w)", err, gerr)
	}
	s.cfg.Fatal(err)
}
