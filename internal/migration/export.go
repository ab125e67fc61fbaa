package migration

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// Export writes the keys of a namespace into a Redis. With Replace, it deletes the others.
func Export(ctx context.Context, n Namespace, r *Redis, o Options) (Result, error) {
	to := &redisStore{Redis: r}
	defer to.close()
	m := newMirror(&o, r, n, to)
	m.removes = o.Replace
	before, err := to.prepareExport(ctx)
	if err == nil {
		err = m.pass(ctx)
	}
	if err == nil { // for the keys that have changed while they were read
		err = m.catchUp(ctx)
	}
	if err == nil {
		err = to.checkKept(ctx, before)
	}
	return m.end(), err
}

// prepareExport returns the lifespans of the primaries before they get keys.
func (s *redisStore) prepareExport(ctx context.Context) ([]lifespan, error) {
	if err := s.noteVersions(ctx); err != nil {
		return nil, err
	}
	return s.lifespans(ctx)
}

// lifespan changes when a primary may have lost keys that it has acknowledged: by a restart, a failover or an eviction.
type lifespan struct {
	runID       string
	evictedKeys int64
}

// lifespans returns those of the present primaries, or nil if Redis does not permit INFO.
func (s *redisStore) lifespans(ctx context.Context) ([]lifespan, error) {
	s.close() // so that the primaries are looked up again
	states, err := s.states(ctx)
	if isRefusal(err) {
		return nil, nil
	}
	return topology.Convert(states, func(s serverState) lifespan { return lifespan{runID: s.runID, evictedKeys: s.evictedKeys} }), err
}

var errNotKept = errors.New("the target may have lost keys meanwhile, because it has evicted some, restarted or failed over: check the maxmemory of Redis")

// checkKept returns errNotKept if a primary is known to have another lifespan than before.
func (s *redisStore) checkKept(ctx context.Context, before []lifespan) error {
	now, err := s.lifespans(ctx)
	if err == nil && !slices.Equal(now, before) {
		return errNotKept
	}
	return err
}

// repairTarget compares all keys again, unless the primaries are known to have kept theirs: no watch reports what they lose. It returns
// the lifespans from which on they have to keep them.
func (m *mirror) repairTarget(ctx context.Context, to *redisStore, before []lifespan) ([]lifespan, error) {
	now, err := to.lifespans(ctx)
	if err != nil || (now != nil && slices.Equal(now, before)) {
		return now, err
	}
	m.Warn("all keys are compared again, because Redis may have evicted some, restarted or failed over")
	return now, m.pass(ctx)
}

// ExportAndFollow keeps a Redis equal to a namespace, which needs a feed, until it is stopped. It returns no error only if Redis has all
// writes from before that, and no more have come for a moment.
func ExportAndFollow(ctx context.Context, n Namespace, r *Redis, o Options) (Result, error) {
	to := &redisStore{Redis: r}
	defer to.close()
	m := newMirror(&o, r, n, to)
	if err := m.checkEmpty(ctx); err != nil {
		return Result{}, err
	}
	before, err := to.prepareExport(ctx)
	if err != nil {
		return Result{}, err
	}
	ctx, fail := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer fail(nil)
	watermarks := make(chan []byte, 1)
	watching.Go(func() { fail(m.watch(ctx, n, watermarks)) })
	var token []byte
	select {
	case token = <-watermarks: // the watch has begun
	case <-ctx.Done():
		return m.end(), context.Cause(ctx)
	}
	m.lose()
	err = m.follow(ctx)
	if err == nil {
		before, err = m.repairTarget(ctx, to, before)
	}
	if err == nil {
		select {
		case token = <-watermarks:
		default:
		}
		err = m.confirm(ctx, n, token)
	}
	if err == nil {
		err = m.copyLibraries(ctx)
	}
	if err == nil {
		err = to.checkKept(ctx, before)
	}
	if cause := context.Cause(ctx); cause != nil {
		err = cause
	}
	return m.end(), err
}

// confirm copies the keys that have changed after a watermark once more, since a change may still be on its way from a replica.
func (m *mirror) confirm(ctx context.Context, n Namespace, token []byte) error {
	m.Show(Status{Phase: Confirming})
	quietAt := time.Now()
	options := []client.CallOption{client.Namespace(n.Name), client.NoList(), client.From(token), client.Until(quietAt), clientopt.Peek(), clientopt.Raw()}
	for change, err := range n.Client.Watch(ctx, n.watched(), options...) {
		if err != nil {
			return err
		}
		if change.Kind != client.Watermark && isUsers(change.Key) && m.redis.has(string(change.Key)) {
			m.changed(string(change.Key), change.Time.After(quietAt.Add(-quietTime/2)) && !n.isSwept(ctx, change.Key))
		}
	}
	err := m.catchUp(ctx)
	if err == nil && !m.quietFor(time.Since(quietAt)) {
		return ErrStillWritten
	}
	return err
}

// watched returns the range for a raw watch. Only the value of a hash tells whether an application has written it, or its fields have expired.
func (n Namespace) watched() client.Range {
	if n.HasHeads() {
		return client.Range{End: n.Partition.UserEnd(nil)}
	}
	return client.Range{KeysOnly: true}
}

// watch reports the changes of a namespace, and keeps the token of its latest watermark in a channel.
func (m *mirror) watch(ctx context.Context, n Namespace, watermarks chan []byte) error {
	for begun := false; ; chans.Await(ctx, time.After(retryPause)) {
		missed := begun
		for change, err := range n.Client.Watch(ctx, n.watched(), client.Namespace(n.Name), client.NoList(), clientopt.Raw()) {
			switch {
			case errors.Is(err, client.ErrTokenTooOld):
			case err != nil:
				return err
			case change.Kind == client.Watermark:
				if begun = true; missed {
					m.lose()
					missed = false
				}
				select {
				case <-watermarks:
				default:
				}
				watermarks <- change.Token
			case isUsers(change.Key) && m.redis.has(string(change.Key)):
				m.changed(string(change.Key), !wasSwept(change.Value))
			}
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
}
