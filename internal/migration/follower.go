package migration

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/gomodule/redigo/redis"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/redis/rdb"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// follower is a replica of a Redis that keeps its keys in a namespace. One goroutine runs it.
type follower struct {
	*Options
	from *Redis
	to   Namespace
	// at is the checkpoint after the batch. stored is the one in the namespace, and encoded its value there.
	at, stored checkpoint
	encoded    string
	batch      batch
	expiries   expiries
	// claimed is set once the namespace is this follower's. guarded is set while no key of it may expire.
	claimed, guarded bool
	status           Status
}

// Follow keeps a namespace equal to a Redis until it is stopped, and continues where an earlier call has ended. It returns no error only if the
// namespace has all writes, and no more have come for a moment.
// REQUIRES: the namespace is conditional and one partition, and has no time to live.
func Follow(ctx context.Context, r *Redis, n Namespace, o Options) (Result, error) {
	f := &follower{Options: &o, from: r, to: n, status: Status{Phase: Following, Lag: -1}}
	for problem := ""; ; {
		err := f.session(ctx)
		why, again := errors.AsType[beginAgain](err)
		switch {
		case errors.Is(err, errForbidden) && !f.claimed:
			o.Warn(fmt.Sprintf("%s. %s", err, withoutReplication))
			return followEvents(ctx, r, n, &o)
		case err == nil || !mayPass(err) || ctx.Err() != nil:
			return Result{Keys: f.status.Keys, Changes: f.status.Changes}, err
		case o.stopped():
			return Result{}, ErrUnfinished
		case again:
			o.Warn(fmt.Sprintf("all keys are copied again, because %s", why))
			f.at.Shards = nil
		default:
			if o.Show(Status{Phase: Waiting, Problem: err.Error()}); err.Error() != problem {
				problem = err.Error()
				o.Warn(problem + "; trying again")
			}
			if f.claimed && f.at.Shards != nil { // the batch is dropped
				f.at.Shards = slices.Clone(f.stored.Shards)
			}
		}
		chans.Await(ctx, time.After(retryPause))
	}
}

const withoutReplication = "Keyspace events are followed instead. They can be lost, so the namespace is equal only after a last comparison of all keys, " +
	"during which the writers have to stay stopped. Each change copies its whole key, and after an interruption all keys are compared again"

// session connects to the primaries, and follows them until something fails, or the end.
func (f *follower) session(ctx context.Context) (err error) {
	var since client.Version
	if f.batch, f.guarded = (batch{}), false; !f.claimed {
		since, err = f.recall(ctx)
	}
	if err != nil {
		return err
	}
	// Until there are commands to follow, a stop is an interruption.
	ctx, cancel := context.WithCancel(ctx)
	var helpers sync.WaitGroup
	var replicas []*replica
	defer func() {
		cancel()
		helpers.Wait()
		for _, p := range replicas {
			p.close()
		}
	}()
	following := make(chan struct{})
	helpers.Go(func() {
		select {
		case <-f.Stop:
			cancel()
		case <-following:
		case <-ctx.Done():
		}
	})
	layout, err := f.from.Layout(ctx)
	if err == nil {
		replicas, err = f.connect(ctx, layout)
	}
	if err == nil && !f.claimed {
		err = f.claim(ctx, since)
		f.claimed = err == nil
	}
	if err == nil {
		err = f.begin(ctx, replicas)
	}
	if close(following); err != nil {
		return err
	}
	chunks, marks := make(chan chunk, 4), make(chan mark)
	for i, p := range replicas {
		helpers.Go(func() { p.read(ctx, i, chunks) })
	}
	helpers.Go(func() { f.from.probe(ctx, layout, marks) })
	return f.follow(ctx, replicas, chunks, marks)
}

// connect asks each primary for what the namespace lacks.
func (f *follower) connect(ctx context.Context, layout Layout) (replicas []*replica, _ error) {
	slots := xxhash.Sum64String(fmt.Sprint(layout.shards))
	switch {
	case f.at.Shards == nil:
	case f.at.Slots != slots || f.at.Database != f.from.Database:
		f.Warn("all keys are copied again, because the slots or the database of Redis are other ones")
		f.at.Shards = nil
	case isPast(f.stored.SafeUntil):
		f.Warn("all keys are copied again, because " + string(errExpired))
		f.at.Shards = nil
	}
	f.at.Slots, f.at.Database = slots, f.from.Database
	if f.at.Shards == nil {
		f.Show(Status{Phase: Copying})
	}
	for i, host := range layout.Primaries {
		var after position
		if f.at.Shards != nil {
			after = f.at.Shards[i]
		}
		p, err := f.from.openReplica(ctx, host, after)
		if err != nil {
			return replicas, err
		}
		replicas = append(replicas, p)
	}
	return replicas, nil
}

// begin brings the namespace to where the commands of the replicas begin.
func (f *follower) begin(ctx context.Context, replicas []*replica) error {
	const lost = "Redis no longer has the commands after the checkpoint; a greater repl-backlog-size makes that rarer"
	switch continues := slices.ContainsFunc(replicas, func(p *replica) bool { return !p.full }); {
	case continues && (f.at.Shards == nil || slices.ContainsFunc(replicas, func(p *replica) bool { return p.full })):
		return beginAgain(lost)
	case !continues:
		if f.at.Shards != nil {
			f.Warn("all keys are copied again, because " + lost)
		}
		if err := f.loadSnapshots(ctx, replicas); err != nil {
			return err
		}
	}
	f.at.Shards, f.guarded = nil, true
	for _, p := range replicas {
		f.at.Shards = append(f.at.Shards, p.from)
	}
	return f.apply(ctx)
}

func (f *follower) loadSnapshots(ctx context.Context, replicas []*replica) error {
	f.at.Shards, f.status, f.expiries = nil, Status{Phase: Copying}, newExpiries(math.MaxInt64, 0)
	if err := f.commit(ctx); err != nil {
		return err
	}
	if err := f.insist(ctx, func() error {
		return f.to.scan(ctx, func(keys []string) error {
			f.batch.add(append([]string{"del"}, keys...))
			return f.commit(ctx)
		})
	}); err != nil {
		return err
	}
	f.guarded = true
	for _, p := range replicas {
		notes, err := p.snapshot(func(piece rdb.Piece) error {
			commands, err := f.load(piece)
			for _, words := range commands {
				f.batch.add(words)
			}
			if err != nil || !f.batch.full() {
				return err
			}
			f.expiries.lead = max(f.expiries.lead, time.Duration(f.status.Keys)*sweepTimePerKey)
			return f.apply(ctx)
		})
		if err != nil {
			return err
		} else if notes.Functions > 0 {
			f.Warn(hasFunctions)
		}
	}
	return nil
}

// sweepTimePerKey is several times what a sweep needs, for as long as none has been timed.
const sweepTimePerKey = 40 * time.Microsecond

// apply commits the batch, and gives expiries as much time as that has taken.
func (f *follower) apply(ctx context.Context) error {
	began := time.Now()
	if err := f.commit(ctx); err != nil {
		return err
	}
	f.Show(f.status)
	return f.deferExpiries(ctx, time.Since(began))
}

// mark has the offsets of all primaries at some time after at, or why they are not known.
type mark struct {
	at      time.Time
	offsets []int64
	err     error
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

// probe sends marks, and at last an error.
func (r *Redis) probe(ctx context.Context, layout Layout, to chan<- mark) {
	s, asked := &redisStore{Redis: r}, time.Now()
	defer s.close()
	for m := (mark{}); m.err == nil && chans.Await(ctx, time.After(probeInterval)); {
		if m = (mark{at: time.Now(), err: s.open(ctx)}); m.err == nil && time.Since(asked) > layoutInterval {
			if now, err := r.Layout(ctx); err == nil { // Redis also serves without its Sentinels
				s.layout, asked = now, time.Now()
			}
		}
		if m.err == nil && !s.layout.Equal(layout) {
			m.err = errFailover
		}
		for i := 0; i < len(s.conns) && m.err == nil; i++ {
			stop := context.AfterFunc(ctx, func() { s.conns[i].raw.Close() })
			info, err := redis.String(s.conns[i].Do("info", "replication"))
			stop()
			m.offsets, m.err = append(m.offsets, numberOf(infoField(info, "master_repl_offset"))), err
		}
		select {
		case to <- m:
		case <-ctx.Done():
		}
	}
}

// progress is how far a session has come, by the clock.
type progress struct {
	// ahead has the marks that are not reached yet, and reached is the last one that is. quiet is the first one after the last write.
	ahead          []mark
	reached, quiet mark
	// written has the offsets after the last commands that did more than delete, which is also how keys expire.
	written []int64
}

// maxMarks bounds those that are kept. Beyond that, the lag is less exact.
const maxMarks = 1000

func (p *progress) advance(shards []position) {
	applied := mark{}
	for _, at := range shards {
		applied.offsets = append(applied.offsets, at.Offset)
	}
	for ; len(p.ahead) > 0 && applied.covers(p.ahead[0].offsets); p.ahead = p.ahead[1:] {
		if p.reached = p.ahead[0]; !p.quiet.covers(p.written) {
			p.quiet = p.reached
		}
	}
}

// follow applies the commands of the primaries.
func (f *follower) follow(ctx context.Context, replicas []*replica, chunks <-chan chunk, marks <-chan mark) error {
	p, began, stop := &progress{written: make([]int64, len(replicas))}, time.Now(), f.Stop
	var stoppedAt time.Time
	for f.status.Phase, f.status.Lag = Following, -1; ; {
		var failure error
		var sweep <-chan time.Time
		if f.expiries.due() {
			sweep = time.After(0)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-sweep:
		case <-stop:
			stoppedAt, stop = time.Now(), nil
		case m := <-marks:
			// What a primary has sent before it failed is applied first, and the replica's error follows that.
			if failure = m.err; failure == nil {
				p.ahead = append(p.ahead[:min(len(p.ahead), maxMarks)], m)
			} else if marks = nil; len(chunks) > 0 && mayPass(failure) {
				failure, marks = nil, delayed(m)
			}
		case c := <-chunks:
			failure = f.take(c, p)
			for failure == nil && !f.batch.full() && len(chunks) > 0 {
				failure = f.take(<-chunks, p)
			}
		}
		if _, again := failure.(beginAgain); again || failure != nil && !mayPass(failure) {
			return failure
		}
		if err := f.apply(ctx); err != nil || failure != nil {
			return errors.Join(err, failure)
		}
		for i, replica := range replicas {
			replica.applied.Store(f.at.Shards[i].Offset)
		}
		if p.advance(f.at.Shards); p.reached.offsets != nil {
			f.status.Lag = time.Since(p.reached.at)
		} else if len(p.ahead) > 0 {
			f.status.Lag = max(time.Since(began), quietTime)
		}
		switch since := p.reached.at.Sub(stoppedAt); {
		case stoppedAt.IsZero() || since < 0:
		case p.quiet.covers(p.written) && p.reached.at.Sub(p.quiet.at) >= quietTime:
			return f.finish(ctx)
		case since > quietTime*3/2:
			return permanent{ErrStillWritten}
		}
	}
}

// delayed returns a channel that has a mark.
func delayed(m mark) <-chan mark {
	again := make(chan mark, 1)
	again <- m
	return again
}

// take adds a chunk to the batch, and returns its error.
func (f *follower) take(c chunk, p *progress) error {
	at := &f.at.Shards[c.shard]
	for _, args := range c.commands {
		words, err := f.translate(at, args)
		if err != nil {
			return err
		} else if words == nil {
			continue
		}
		if f.batch.add(words); words[0] != "del" && words[0] != "unlink" {
			p.written[c.shard] = c.end
		}
		f.status.Changes++
	}
	at.Offset = c.end
	return c.err
}

// finish leaves the namespace to the programs.
func (f *follower) finish(ctx context.Context) error {
	f.at.Shards, f.guarded = nil, false
	if err := f.commit(ctx); err != nil {
		return err
	}
	if err := f.restoreExpiries(ctx); err != nil {
		return err
	}
	return f.swap(ctx, "")
}
