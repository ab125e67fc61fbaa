package node

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/kvasirdb/kvasir/internal/node/chans"
	"github.com/kvasirdb/kvasir/internal/node/storage"
)

const (
	// firstScrub is how long after the start of a process the first scrub begins.
	firstScrub = time.Hour
	// retryRefill is the pause before the repair of bit rot is tried again.
	retryRefill = 5 * time.Second
	// scrubBurst is how many bytes a scrub may read at once.
	scrubBurst = 4 << 20
)

// scrubber slowly reads all data on disk to find bit rot, and gets lost records back from other nodes.
type scrubber struct {
	node *Node
	wake chan struct{}
	// rounds counts the scrubs that have ended, and bytes what they have read.
	rounds, bytes atomic.Uint64
	// progress is how far the present scrub is.
	progress struct {
		sync.Mutex
		done, total uint64
	}
}

func newScrubber(n *Node) *scrubber { return &scrubber{node: n, wake: make(chan struct{}, 1)} }

// start begins a scrub at once, if none is running.
func (s *scrubber) start() { chans.Signal(s.wake) }

// run scrubs once in each cycle until ctx ends.
func (s *scrubber) run(ctx context.Context) {
	for wait := min(firstScrub, s.node.cfg.ScrubCycle); ; wait = s.node.cfg.ScrubCycle {
		select {
		case <-ctx.Done():
			return
		case <-time.After(wait):
		case <-s.wake:
		}
		if err := s.scrub(ctx); err != nil && ctx.Err() == nil {
			s.node.cfg.Logger.Error("a scrub has failed", "err", err)
		}
	}
}

func (s *scrubber) scrub(ctx context.Context) error {
	total := s.node.store.Metrics().DiskSpaceUsage()
	s.setProgress(0, total)
	defer s.setProgress(0, 0)
	perSecond := max(float64(s.node.cfg.ScrubBytesPerSecond), float64(total)/s.node.cfg.ScrubCycle.Seconds())
	limiter := rate.NewLimiter(rate.Limit(perSecond), max(scrubBurst, int(perSecond)))
	read := uint64(0)
	_, err := s.node.store.BitRot.Scrub(ctx, func(ctx context.Context, n int) error {
		s.bytes.Add(uint64(n))
		read += uint64(n)
		s.setProgress(read, total)
		return limiter.WaitN(ctx, min(n, limiter.Burst()))
	}, s.check)
	if err != nil {
		return err
	}
	s.rounds.Add(1)
	return nil
}

func (s *scrubber) setProgress(done, total uint64) {
	s.progress.Lock()
	s.progress.done, s.progress.total = done, total
	s.progress.Unlock()
}

// fraction returns how far the present scrub is, 0 when none is running.
func (s *scrubber) fraction() float64 {
	s.progress.Lock()
	defer s.progress.Unlock()
	if s.progress.total == 0 {
		return 0
	}
	return min(1, float64(s.progress.done)/float64(s.progress.total))
}

// check refuses records that are stored in another vnode than that of their key.
func (s *scrubber) check(p storage.Place, key []byte) error {
	t := s.node.fence.Topology()
	if !t.Formed() {
		return nil
	}
	if v := t.VnodeOf(key); v != p.Vnode {
		return fmt.Errorf("lies in vnode %d, its key is of vnode %d", p.Vnode, v)
	}
	return nil
}

// mend repairs bit rot until ctx ends: it removes damaged data and fills the gap from other nodes. If the
// store is too damaged for that, mend gives it up.
func (s *scrubber) mend(ctx context.Context) {
	store := s.node.store
	var loops sync.WaitGroup
	defer loops.Wait()
	fill := make(chan struct{}, 1)
	loops.Go(func() {
		s.again(ctx, store.BitRot.Attention(), "what bit rot took cannot be cut out yet", func() error {
			err := store.BitRot.Mend(ctx, s.check)
			chans.Signal(fill) // with what was cut out, whatever was not
			return err
		})
	})
	loops.Go(func() {
		s.again(ctx, fill, "vnodes that lost records to bit rot cannot be filled yet", func() error { return s.refill(ctx) })
	})
	select {
	case <-ctx.Done():
	case <-store.BitRot.Damaged():
		s.giveUp()
	}
}

// again does work whenever there is a call, and repeats it after a pause if it failed, until ctx ends.
func (s *scrubber) again(ctx context.Context, call <-chan struct{}, failing string, work func() error) {
	var retry <-chan time.Time
	for said := ""; ; {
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
			said = ""
			continue
		case err.Error() != said:
			said = err.Error()
			s.node.cfg.Logger.Error(failing, "err", err)
		}
		retry = time.After(retryRefill)
	}
}

// refill fills the vnodes that a quarantine covers, and lifts the quarantine.
func (s *scrubber) refill(ctx context.Context) error {
	store := s.node.store
	for _, q := range store.Quarantines.List() {
		if !q.Cut {
			continue
		}
		if err := s.node.repairer.Refill(ctx, q.Covers); err != nil {
			return err
		}
		if err := store.Quarantines.Lift(q.ID); err != nil {
			return err
		}
		s.node.cfg.Logger.Info("records that were lost to bit rot are complete again", "keys", q.String())
	}
	return nil
}

// giveUp ends the process. When it starts again, an empty store takes the place of the damaged one and is
// filled from other nodes.
func (s *scrubber) giveUp() {
	err := fmt.Errorf("data directory %s is too damaged to be repaired: %s", s.node.cfg.DataDir, s.node.store.BitRot.Damage())
	if gerr := s.node.store.BitRot.GiveUp(); gerr != nil {
		err = fmt.Errorf("%w (and cannot be marked as damaged: %w)", err, gerr)
	}
	s.node.cfg.Fatal(err)
}

func (s *scrubber) describe() {
	s.node.counter("scrub", "rounds_total", "Scrubs that have ended.", nil, func() float64 { return float64(s.rounds.Load()) })
	s.node.counter("scrub", "read_bytes_total", "Bytes read from disk to find bit rot.", nil, func() float64 { return float64(s.bytes.Load()) })
	s.node.counter("scrub", "corruptions_total", "Times that damaged bytes were met.", nil, func() float64 { return float64(s.node.store.BitRot.Corruptions()) })
	s.node.gauge("scrub", "quarantines", "Stretches of keys that are refused to readers until they are filled again.", func() float64 { return float64(len(s.node.store.Quarantines.List())) })
	s.node.gauge("scrub", "progress_ratio", "How far the present scrub is, 0 when none is running.", s.fraction)
}
