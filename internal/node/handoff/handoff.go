// Package handoff implements hinted handoff (Dynamo, DeCandia et al. 2007), and the bootstrap of a new replica by streaming a vnode to it.
// Unlike Dynamo's sloppy quorum, a hint never counts as an acknowledgement. Package replica stores the hints, and the topology says which
// nodes need what; this package decides when records are sent, and how fast.
package handoff

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/storage"
)

// Config is the configuration of a replayer. All fields are required.
type Config struct {
	Self   uint64
	Fence  *replica.Fence
	Hints  *replica.Hints
	Peers  replica.Peers
	Logger *slog.Logger
	// Settle is that of the coordinator.
	Settle func(ctx context.Context, namespace uint32, keys [][]byte, greatest []record.Version, nodes ...uint64) error
}

const (
	// replayInterval is how often the replayer checks which targets are back.
	replayInterval = time.Second
	// replayBytesPerSecond bounds the replay to all targets together.
	replayBytesPerSecond = 16 << 20
	// callTimeout bounds one call of the filler, and one replay to a target.
	callTimeout = 5 * time.Second
)

// maxReplayBytes and maxReplayHints bound one replay to one target.
const maxReplayBytes = 512 << 10

var maxReplayHints = metamorphic.Limit("handoff.maxReplayHints", 256, 4)

// errNoCredit ends a delivery until its target is asked again.
var errNoCredit = errors.New("the target accepts no more hints at present")

// Replayer delivers the hints of hinted handoff. Each target has its own goroutine while it gets hints, and applies backpressure by granting
// credit. One rate limit holds for all targets together.
type Replayer struct {
	cfg     Config
	limiter *rate.Limiter
	mu      struct {
		sync.Mutex
		// credits has the last credit of each target that has a goroutine.
		credits map[uint64]int64
	}
}

// New returns a replayer. Run does the work.
func New(cfg Config) *Replayer {
	r := &Replayer{
		cfg: cfg,
		// A burst of one replay, so that any replay can be waited for.
		limiter: rate.NewLimiter(replayBytesPerSecond, max(replayBytesPerSecond, 2*maxReplayBytes+topology.HardMaxValue)),
	}
	r.mu.credits = map[uint64]int64{}
	return r
}

// Credits returns how many bytes of hints all targets that are getting hints would accept in the next second.
func (r *Replayer) Credits() (sum int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range r.mu.credits {
		sum += c
	}
	return sum
}

// Run delivers hints until ctx ends.
func (r *Replayer) Run(ctx context.Context) error {
	var targets sync.WaitGroup
	defer targets.Wait()
	tick := time.NewTicker(replayInterval)
	defer tick.Stop()
	for {
		for _, b := range r.cfg.Hints.Backlog() {
			if r.claim(b.Target) {
				targets.Go(func() {
					defer r.release(b.Target)
					if err := r.deliver(ctx, b.Target); err != nil && ctx.Err() == nil {
						r.cfg.Logger.Debug("hints wait", "target", b.Target, "reason", err)
					}
				})
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

func (r *Replayer) claim(target uint64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, busy := r.mu.credits[target]; busy {
		return false
	}
	r.mu.credits[target] = 0
	return true
}

func (r *Replayer) release(target uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.mu.credits, target)
}

func (r *Replayer) credit(target uint64, bytes int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.credits[target] = bytes
}

// delivery is the state of a target that is getting hints.
type delivery struct {
	target uint64
	// credit is how many bytes the target accepts in a second; 0 until its first reply.
	credit int64
	// after is the number of the last hint that was read.
	after uint64
	// failing are the vnodes that the target refuses for now. Their hints are skipped: they keep their order, and
	// those of other vnodes do not wait for them.
	failing map[storage.Place]bool
}

// deliver sends a target its hints, the oldest first, until none is left or the target accepts no more. It begins
// with a single hint, whose reply has the credit.
func (r *Replayer) deliver(ctx context.Context, target uint64) error {
	d := &delivery{target: target, failing: map[storage.Place]bool{}}
	for ctx.Err() == nil {
		t := r.cfg.Fence.Topology()
		if !t.Formed() {
			return nil
		}
		if t.Node(target) != nil && !r.cfg.Peers.Alive(target) {
			return r.expire(t, target)
		}
		hints, err := r.cfg.Hints.Take(target, d.after, maxReplayHints, maxReplayBytes)
		if err != nil || len(hints) == 0 {
			return err
		}
		wanted, err := r.discardUnneeded(t, hints)
		if err != nil {
			return err
		}
		d.after = hints[len(hints)-1].Seq
		if wanted = d.choose(wanted); len(wanted) == 0 {
			continue
		}
		size, err := r.replay(ctx, t, d, wanted)
		if err != nil {
			return err
		}
		r.credit(target, d.credit)
		if d.credit > 0 { // which is for a whole second
			pause(ctx, min(longestPause, time.Duration(float64(size)/float64(d.credit)*float64(time.Second))))
		}
	}
	return nil
}

// longestPause bounds the pause between replays: a target with a very small credit may be idle a moment later.
const longestPause = 5 * time.Second

// choose returns the hints to send in one replay: as many as the credit allows, but at least one.
func (d *delivery) choose(hints []storage.Hint) (out []storage.Hint) {
	size := int64(0)
	for _, h := range hints {
		if d.failing[h.Place()] {
			continue
		}
		size += h.SizeBytes()
		if len(out) > 0 && size > d.credit {
			d.after = out[len(out)-1].Seq
			break
		}
		out = append(out, h)
	}
	return out
}

func pause(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// expire discards the hints of a target that is down and will not need them, or that are too old.
func (r *Replayer) expire(t *topology.Topology, target uint64) error {
	// Deleted hints stay in the tables until a compaction, so each batch continues after the last one.
	var after uint64
	for few := 1; ; few = maxReplayHints { // usually even the oldest one has not expired
		hints, err := r.cfg.Hints.Take(target, after, few, maxReplayBytes)
		if err != nil {
			return err
		}
		wanted, err := r.discardUnneeded(t, hints)
		if err != nil || len(wanted) > 0 || len(hints) == 0 {
			return err // the others are younger
		}
		after = hints[len(hints)-1].Seq
	}
}

// discardUnneeded returns the hints that their target still needs, and discards those that are too old or no longer needed.
func (r *Replayer) discardUnneeded(t *topology.Topology, hints []storage.Hint) (wanted []storage.Hint, _ error) {
	useless := map[replica.HintLoss][]storage.Hint{}
	for _, h := range hints {
		switch ns := t.NamespaceByID(h.Namespace); {
		case ns == nil:
			useless[replica.LossNamespace] = append(useless[replica.LossNamespace], h)
		case !t.Holds(h.Target, h.Vnode, ns) && !mutant.On("hint-to-ex-owner"):
			useless[replica.LossNotOwner] = append(useless[replica.LossNotOwner], h)
		case r.cfg.Hints.Expired(h):
			useless[replica.LossExpired] = append(useless[replica.LossExpired], h)
		default:
			wanted = append(wanted, h)
		}
	}
	for why, hs := range useless {
		if err := r.cfg.Hints.Discard(why, hs); err != nil {
			return nil, err
		}
	}
	return wanted, nil
}
