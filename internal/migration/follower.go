package migration

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/redis/rdb"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// follower is a replica of a Redis that keeps its keys in a namespace. One goroutine runs it.
type follower struct {
	*Options
	from *Redis
	to   Namespace
	// layout is that of the session.
	layout Layout
	// at is the checkpoint after the batch. stored is the one in the namespace, and encoded its value there.
	at, stored checkpoint
	encoded    string
	batch      batch
	expiries   expiries
	snapshots  snapshotPacer
	// arrived is when the command that is being translated has come from Redis.
	arrived time.Time
	// claimed is set once the namespace is this follower's. guarded is set while no key of it may expire.
	claimed, guarded bool
	// needsSnapshot is set from when the commands after the checkpoint are known to be of no use, until a snapshot is loaded.
	needsSnapshot bool
	status        Status
}

// Follow keeps a namespace equal to a Redis until it is stopped, and continues where an earlier call has ended. It returns no error only if the
// namespace has all writes, and no more have come for a moment.
// REQUIRES: the namespace is conditional, is one partition or sharded, and has no time to live.
func Follow(ctx context.Context, r *Redis, n Namespace, o Options) (Result, error) {
	f := &follower{Options: &o, from: r, to: n, status: Status{Phase: Following, Lag: -1}}
	for problem := ""; ; {
		err := f.session(ctx)
		why, again := errors.AsType[beginAgain](err)
		_, blocked := errors.AsType[impassable](err)
		switch {
		case errors.Is(err, errForbidden) && !f.claimed:
			o.Warn(fmt.Sprintf("%s. %s", err, withoutReplication))
			return followEvents(ctx, r, n, &o)
		case blocked:
			return Result{}, errors.Join(err, f.discardPosition(ctx))
		case err == nil || !mayPass(err) || ctx.Err() != nil:
			return Result{Keys: f.status.Keys, Changes: f.status.Changes, LeftOut: f.at.LeftOut}, err
		case o.stopped() && errors.Is(err, context.Canceled):
			return Result{}, ErrUnfinished
		case o.stopped():
			return Result{}, fmt.Errorf("%w: %v", ErrUnfinished, err)
		case again:
			o.Warn(fmt.Sprintf("all keys are copied again, because %s", why))
			f.at.Shards, f.needsSnapshot = nil, true
		default:
			if o.Show(Status{Phase: Waiting, Problem: err.Error()}); err.Error() != problem {
				problem = err.Error()
				o.Warn(problem + "; trying again")
			}
			if f.claimed && f.at.Shards != nil { // the batch is dropped
				f.at.Shards, f.at.LeftOut = slices.Clone(f.stored.Shards), f.stored.LeftOut
			}
		}
		if !f.rest(ctx) {
			return Result{}, cmp.Or(ctx.Err(), ErrUnfinished)
		}
	}
}

// discardPosition makes the next follower begin with a snapshot.
func (f *follower) discardPosition(ctx context.Context) error {
	f.batch, f.at.Shards, f.guarded = batch{}, nil, false
	return f.commit(ctx)
}

// rest waits between two sessions, and reports whether another one should begin.
func (f *follower) rest(ctx context.Context) bool {
	pause := f.snapshots.pause(f.at.Shards == nil)
	if pause <= retryPause {
		return chans.Await(ctx, time.After(retryPause))
	}
	problem := fmt.Sprintf("the follower has needed %d snapshots in a short time, and each one forks Redis: it continues in %s", f.snapshots.recent, pause.Round(time.Second))
	f.Warn(problem)
	f.Show(Status{Phase: Waiting, Problem: problem})
	select {
	case <-time.After(pause):
		return true
	case <-f.Stop:
	case <-ctx.Done():
	}
	return false
}

const withoutReplication = "Keyspace events are followed instead. They can be lost, so the namespace is equal only after a last comparison of all keys, " +
	"during which the writers have to stay stopped. Each change copies its whole key, and after an interruption all keys are compared again"

// session connects to the primaries, and follows them until something fails, or the end.
func (f *follower) session(ctx context.Context) (err error) {
	var since client.Version
	if f.batch, f.guarded = (batch{}), false; !f.claimed {
		since, err = f.recall(ctx)
	}
	if f.needsSnapshot {
		f.at.Shards = nil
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
	err = f.prepare(ctx)
	if err == nil {
		replicas, err = f.connect(ctx)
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
	probe := &prober{store: &redisStore{Redis: f.from}, layout: f.layout, stopped: f.stopped}
	for i, p := range replicas {
		probe.histories = append(probe.histories, p.from.History)
		helpers.Go(func() { p.read(ctx, i, chunks) })
	}
	helpers.Go(func() { probe.run(ctx, marks) })
	return f.follow(ctx, replicas, chunks, marks)
}

// prepare finds the primaries, and what stands in the way of a session, before any of them is made to fork.
func (f *follower) prepare(ctx context.Context) error {
	servers := &redisStore{Redis: f.from}
	defer servers.close()
	if err := servers.open(ctx); err != nil {
		return err
	}
	f.layout = servers.layout
	states, err := servers.states(ctx)
	if err != nil && !isRefusal(err) { // keyspace events can be followed without INFO
		return err
	}
	for i, state := range states {
		if state.shuttingDown {
			return errShutdown
		}
		if !f.claimed && state.linked {
			f.warnOfReplica(ctx, f.layout.Primaries[i], state)
		}
		if err := state.checkLink(f.layout.Primaries[i]); err != nil {
			return err
		}
	}
	slots := xxhash.Sum64String(fmt.Sprint(f.layout.shards))
	switch {
	case f.at.Shards == nil:
		f.at.Slots, f.at.Database = slots, f.from.Database
		return servers.checkSettled(ctx)
	case f.at.Slots != slots || f.at.Database != f.from.Database:
		return beginAgain("the slots or the database of Redis are other ones")
	case isPast(f.stored.SafeUntil):
		return errExpired
	case f.at.LeftOut.Any() && !f.Partial:
		return beginAgain("an earlier run with --partial has left something out")
	}
	return nil
}

// warnOfReplica says at the beginning if the end will fail, so that nobody stops the writers in vain.
func (f *follower) warnOfReplica(ctx context.Context, host string, state serverState) {
	if _, err := f.from.origin(ctx, host, state); err != nil {
		f.warnOnce("replica", "the follower will not be able to confirm a switch, because "+err.Error())
	}
}

// connect asks each primary for what the namespace lacks.
func (f *follower) connect(ctx context.Context) (replicas []*replica, _ error) {
	if f.at.Shards == nil {
		f.Show(Status{Phase: Copying})
	}
	// In a Valkey Cluster, CLUSTER SETSLOT fails unless each replica that has named a version acknowledges it within 2 s. So the follower
	// names one there only once a snapshot has failed without.
	namesVersion := f.from.Mode != "cluster" || f.snapshots.failures > 0
	for i, host := range f.layout.Primaries {
		var after position
		if f.at.Shards != nil {
			after = f.at.Shards[i]
		}
		p, err := f.from.openReplica(ctx, host, after, namesVersion)
		if err != nil {
			return replicas, err
		}
		if p.full {
			f.snapshots.began()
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
		if err := f.snapshots.ended(f.loadSnapshots(ctx, replicas)); err != nil {
			return err
		}
	}
	f.at.Shards, f.guarded, f.needsSnapshot = nil, true, false
	for _, p := range replicas {
		f.at.Shards = append(f.at.Shards, p.from)
	}
	return f.apply(ctx)
}

func (f *follower) loadSnapshots(ctx context.Context, replicas []*replica) error {
	f.at.Shards, f.at.LeftOut = nil, LeftOut{}
	f.status, f.expiries = Status{Phase: Copying}, newExpiries(math.MaxInt64, 0)
	if err := f.commit(ctx); err != nil {
		return err
	}
	if err := f.deleteKeys(ctx, nil, func(string) bool { return true }); err != nil {
		return err
	}
	f.guarded = true
	var codes []string
	for shard, p := range replicas {
		notes, err := p.snapshot(func(piece rdb.Piece) error {
			if !f.owns(shard, piece.Key) {
				return nil
			}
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
		}
		codes = append(codes, notes.Libraries...)
	}
	return f.loadLibraries(ctx, codes)
}

// owns reports whether a shard has the slot of a key. While a slot moves, and for a while afterwards, two servers have its keys. What the
// other one does with its copy, which it deletes in the end, must not reach the namespace.
func (f *follower) owns(shard int, key string) bool { return f.layout.shardOf(key) == shard }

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
				p.add(m)
				f.noteStale(m.stale)
			} else if marks = nil; len(chunks) > 0 && mayPass(failure) {
				failure, marks = nil, delayed(m)
			}
		case c := <-chunks:
			failure = f.take(ctx, c, p)
			for failure == nil && !f.batch.full() && len(chunks) > 0 {
				failure = f.take(ctx, <-chunks, p)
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
		case p.reached.shuttingDown:
			return errShutdown
		case stoppedAt.IsZero() || since < 0:
		case p.quiet.covers(p.written) && p.reached.at.Sub(p.quiet.at) >= quietTime:
			return f.finish(ctx)
		case since > quietTime*3/2:
			return permanent{ErrStillWritten}
		}
	}
}

// noteStale has the status say that the follower waits while its source is a replica without a primary.
func (f *follower) noteStale(why error) {
	if why == nil {
		f.status.Phase, f.status.Problem = Following, ""
		return
	}
	if f.status.Phase != Waiting {
		f.Warn(why.Error())
	}
	f.status.Phase, f.status.Problem = Waiting, why.Error()
}

// delayed returns a channel that has a mark.
func delayed(m mark) <-chan mark {
	again := make(chan mark, 1)
	again <- m
	return again
}

// take adds a chunk to the batch, and returns its error.
func (f *follower) take(ctx context.Context, c chunk, p *progress) error {
	for _, cmd := range c.commands {
		wrote, err := f.takeCommand(ctx, c.shard, cmd)
		if err != nil {
			return err
		}
		if wrote {
			p.written[c.shard] = max(p.written[c.shard], cmd.end)
		}
		f.at.Shards[c.shard].Offset = cmd.end
	}
	return c.err
}

// takeCommand adds a command to the batch, and reports whether an application must have sent it.
func (f *follower) takeCommand(ctx context.Context, shard int, cmd replicated) (wrote bool, _ error) {
	name, selected := strings.ToLower(string(cmd.args[0])), f.at.Shards[shard].Database
	switch {
	case name == "flushall":
		return true, f.flush(ctx, shard, AllDatabases)
	case name == "flushdb" && f.from.wants(selected):
		return true, f.flush(ctx, shard, selected)
	}
	f.arrived = cmd.arrived
	before := f.at.LeftOut
	commands, err := f.translate(ctx, shard, cmd.args)
	if err != nil {
		return false, err
	}
	for _, words := range commands {
		f.batch.add(words)
	}
	if len(commands) > 0 {
		f.status.Changes++
	}
	return f.at.LeftOut != before || (len(commands) > 0 && !mayBeExpiry(commands[0])), nil
}

// mayBeExpiry reports whether Redis sends a command by itself, for a key or a field that has expired.
func mayBeExpiry(words []string) bool { return isDeletion(words) || words[0] == "hdel" }

// finish leaves the namespace to the programs.
func (f *follower) finish(ctx context.Context) error {
	f.at.Shards, f.guarded = nil, false
	if err := f.commit(ctx); err != nil {
		return err
	}
	if err := f.restoreExpiries(ctx); err != nil {
		return err
	}
	if err := f.restoreFields(ctx); err != nil {
		return err
	}
	_, err := f.swap(ctx, "", nil, nil)
	return err
}
