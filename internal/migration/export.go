package migration

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// Export writes the keys of a namespace into a Redis. With Replace, it deletes the others.
func Export(ctx context.Context, n Namespace, r *Redis, o Options) (Result, error) {
	to := &redisStore{Redis: r}
	defer to.close()
	m := newMirror(&o, r, n, to)
	m.removes = o.Replace
	err := m.pass(ctx)
	if err == nil { // for the keys that have changed while they were read
		err = m.catchUp(ctx)
	}
	return m.end(), err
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
	err := m.follow(ctx)
	if err == nil {
		select {
		case token = <-watermarks:
		default:
		}
		err = m.confirm(ctx, n, token)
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
	options := []client.CallOption{client.Namespace(n.Name), client.NoList(), client.From(token), client.Until(quietAt), client.Peek()}
	for change, err := range n.Client.Watch(ctx, client.Range{KeysOnly: true}, options...) {
		if err != nil {
			return err
		}
		if change.Kind != client.Watermark && isUsers(change.Key) && m.redis.has(string(change.Key)) {
			m.changed(string(change.Key), change.Time.After(quietAt.Add(-quietTime/2)))
		}
	}
	err := m.catchUp(ctx)
	if err == nil && !m.quietFor(time.Since(quietAt)) {
		return ErrStillWritten
	}
	return err
}

// watch reports the changes of a namespace, and keeps the token of its latest watermark in a channel.
func (m *mirror) watch(ctx context.Context, n Namespace, watermarks chan []byte) error {
	for begun := false; ; chans.Await(ctx, time.After(retryPause)) {
		missed := begun
		for change, err := range n.Client.Watch(ctx, client.Range{KeysOnly: true}, client.Namespace(n.Name), client.NoList()) {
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
				m.changed(string(change.Key), true)
			}
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
}
