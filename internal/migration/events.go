package migration

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/gomodule/redigo/redis"
	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/internal/redis/rdb"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// followEvents is Follow for a Redis that forbids replication. Its keyspace events say which keys to copy again.
func followEvents(ctx context.Context, r *Redis, n Namespace, o *Options) (Result, error) {
	from := &redisStore{Redis: r}
	defer from.close()
	m := newMirror(o, r, from, n)
	if err := errors.Join(from.checkEvents(ctx, o), m.checkEmpty(ctx)); err != nil {
		return Result{}, err
	}
	if _, err := n.run(ctx, []command{commandFor(n, checkpointKey, "del")}); err != nil { // an earlier follower cannot continue now
		return Result{}, err
	}
	ctx, fail := context.WithCancelCause(ctx)
	var listening sync.WaitGroup
	defer listening.Wait()
	defer fail(nil)
	first := make(chan struct{})
	subscribed := sync.OnceFunc(func() { close(first) })
	listening.Go(func() {
		for ctx.Err() == nil {
			if err := m.listen(ctx, subscribed); !mayPass(err) {
				fail(fmt.Errorf("%s does not send keyspace events: %w", r, err))
			}
			chans.Await(ctx, time.After(retryPause))
		}
	})
	chans.Await(ctx, first)
	err := m.follow(ctx)
	if err == nil { // some changes have no event, and no event is confirmed
		m.Show(Status{Phase: Confirming})
		began := time.Now()
		if err = m.pass(ctx); err == nil && !m.quietFor(time.Since(began)) {
			err = ErrStillWritten
		}
	}
	if cause := context.Cause(ctx); cause != nil {
		err = cause
	}
	return m.end(), err
}

// checkEvents returns an error if it is known that the events are off, or that a copy would lack something.
func (s *redisStore) checkEvents(ctx context.Context, o *Options) error {
	if err := s.open(ctx); err != nil {
		return err
	}
	for _, conn := range s.conns {
		config, err := redis.StringMap(conn.Do("config", "get", "notify-keyspace-events"))
		if flags := config["notify-keyspace-events"]; err != nil {
			o.Warn("Redis does not say whether notify-keyspace-events has E and A: without them, changes arrive only in the last comparison")
		} else if !strings.Contains(flags, "E") || !strings.Contains(flags, "A") {
			return fmt.Errorf("%s sends no keyspace events: set its notify-keyspace-events to %sEA", s, flags)
		}
		spaces, _ := Keyspaces(conn) // a scan says so if it needs them
		for _, space := range spaces {
			if space.ExpiringHashes > 0 && (s.Database == AllDatabases || s.Database == space.Database) {
				return o.leaveOut(&LeftOut{}, omission{what: fmt.Sprintf("%d keys of database %d", space.ExpiringHashes, space.Database), why: rdb.FieldsExpire})
			}
		}
	}
	return nil
}

// listen reports the events of all primaries until one of them fails or is replaced.
func (m *mirror) listen(ctx context.Context, subscribed func()) error {
	layout, err := m.redis.Layout(ctx)
	if err != nil {
		return err
	}
	group, ctx := errgroup.WithContext(ctx)
	var conns []redis.PubSubConn
	for _, host := range layout.Primaries {
		conn, err := m.redis.Dial(ctx, host)
		if err != nil {
			return err
		}
		defer conn.Close()
		defer context.AfterFunc(ctx, func() { conn.raw.Close() })()
		if _, err := conn.Do("psubscribe", "__keyevent@*__:*"); err != nil {
			return err
		}
		conns = append(conns, redis.PubSubConn{Conn: conn.Conn})
	}
	m.lose()
	subscribed()
	for _, conn := range conns {
		group.Go(func() error { return m.receive(conn) })
	}
	group.Go(func() error {
		for chans.Await(ctx, time.After(layoutInterval)) {
			if now, err := m.redis.Layout(ctx); err == nil && !now.Equal(layout) {
				return errFailover
			}
			for _, conn := range conns {
				_ = conn.Ping("") // so that a connection which is silent has failed
			}
		}
		return ctx.Err()
	})
	return group.Wait()
}

func (m *mirror) receive(conn redis.PubSubConn) error {
	for {
		switch message := conn.Receive().(type) {
		case error:
			return message
		case redis.Message:
			digits, event, _ := strings.Cut(strings.TrimPrefix(message.Channel, "__keyevent@"), "__:")
			number := int(numberOf(digits))
			if key, err := m.redis.stored(number, string(message.Data)); err == nil && m.redis.wants(number) && event != "keymiss" { // the last comparison has the error
				m.changed(key, event != "expired" && event != "evicted")
			}
		}
	}
}

// wants reports whether a database is moved.
func (r *Redis) wants(number int) bool { return r.Database == AllDatabases || r.Database == number }
