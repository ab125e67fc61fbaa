package migration

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// mark has the offsets of all primaries at some time after at, or why they are not known.
type mark struct {
	at      time.Time
	offsets []int64
	// changed is set for the primaries whose counter of writes has grown since the last mark.
	changed []bool
	// shuttingDown is set if a server waits for its replicas before it ends.
	shuttingDown bool
	// stale, unless it is nil, says why the offsets may be behind those of the server that takes the writes.
	stale error
	err   error
}

// covers reports whether no offset is beyond those of the mark.
func (m mark) covers(offsets []int64) bool {
	for i := range offsets {
		if m.offsets == nil || offsets[i] > m.offsets[i] {
			return false
		}
	}
	return true
}

const probeInterval = 100 * time.Millisecond

// errShutdown ends a session, because the server would wait in vain for the follower to acknowledge its exact offset.
var errShutdown = errors.New("a Redis server is shutting down")

// prober makes the marks of a session.
type prober struct {
	store *redisStore
	// layout and histories, the replication IDs, are those of the session. layoutAt is when Redis has last confirmed the layout.
	layout    Layout
	histories []string
	layoutAt  time.Time
	stopped   func() bool
	// last has the states at the last mark.
	last []serverState
}

// run sends marks, and at last an error.
func (p *prober) run(ctx context.Context, to chan<- mark) {
	defer p.store.close()
	for m := (mark{}); m.err == nil && chans.Await(ctx, time.After(probeInterval)); {
		m = mark{at: time.Now()}
		final := p.stopped()
		m.err = p.fill(ctx, &m, final)
		if m.err != nil && final {
			m.err = permanent{fmt.Errorf("%w: %w", ErrUnconfirmed, m.err)}
		}
		select {
		case to <- m:
		case <-ctx.Done():
		}
	}
}

// fill asks for the offsets. A final mark may decide that programs can switch, so it takes nothing for granted (rule 6).
func (p *prober) fill(ctx context.Context, m *mark, final bool) error {
	if err := p.checkLayout(ctx, final); err != nil {
		return err
	}
	states, err := p.store.states(ctx)
	if err != nil {
		return err
	}
	if !p.store.layout.Equal(p.layout) {
		return errFailover
	}
	for i, state := range states {
		host := p.layout.Primaries[i]
		if state.history == "" {
			return permanent{fmt.Errorf("%s does not report its replication ID and offset in INFO: name the server itself, and not a proxy", host)}
		}
		if state.history != p.histories[i] {
			return errFailover
		}
		// A deletion looks like an expiry in the commands, but only the deletion is counted. The counter is of no use on a replica,
		// which counts both, or if applications may keep writing other databases.
		counts := p.last != nil && state.primary == "" && p.store.Database == AllDatabases
		m.changed = append(m.changed, counts && state.changes > p.last[i].changes)
		if final {
			if state, err = p.store.origin(ctx, host, state); err != nil {
				return err
			}
		}
		m.offsets = append(m.offsets, state.offset)
		m.shuttingDown = m.shuttingDown || state.shuttingDown
		m.stale = errors.Join(m.stale, state.checkLink(host))
	}
	p.last = states
	if final {
		return p.store.checkSettled(ctx)
	}
	return nil
}

func (p *prober) checkLayout(ctx context.Context, final bool) error {
	if !final && time.Since(p.layoutAt) < layoutInterval {
		return nil
	}
	now, err := p.store.Layout(ctx)
	switch {
	case err != nil && final:
		return err
	case err != nil: // Redis also serves without its Sentinels
		return nil
	case !now.Equal(p.layout):
		return errFailover
	}
	p.layoutAt = time.Now()
	return nil
}

// progress is how far a session has come, by the clock.
type progress struct {
	// ahead has the marks that are not reached yet, and reached is the last one that is. quiet is the first one after the last write.
	ahead          []mark
	reached, quiet mark
	// written has the offsets after the last commands that an application is known to have sent.
	written []int64
}

// maxMarks bounds those that are kept. Beyond that, the lag is less exact.
const maxMarks = 1000

func (p *progress) add(m mark) {
	p.ahead = append(p.ahead[:min(len(p.ahead), maxMarks)], m)
	for i, changed := range m.changed {
		if changed {
			p.written[i] = max(p.written[i], m.offsets[i])
		}
	}
}

func (p *progress) advance(shards []position) {
	applied := mark{}
	for _, at := range shards {
		applied.offsets = append(applied.offsets, at.Offset)
	}
	for ; len(p.ahead) > 0 && applied.covers(p.ahead[0].offsets); p.ahead = p.ahead[1:] {
		p.reached = p.ahead[0]
		if !p.quiet.covers(p.written) {
			p.quiet = p.reached
		}
	}
}
