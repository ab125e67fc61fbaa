package migration

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/gomodule/redigo/redis"
	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// followEvents is Follow for a Redis that forbids replication. Its keyspace events say which keys to copy again.
func followEvents(ctx context.Context, r *Redis, n Namespace, o *Options) (Result, error) {
	from := &redisStore{Redis: r}
	defer from.close()
	m := newMirror(o, r, from, n)
	from.unfit = func(_ int, key string, why error) error { return m.omit(keyOmission(key, why.Error())) }
	if err := errors.Join(m.checkEvents(ctx, from), m.checkEmpty(ctx)); err != nil {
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
	select {
	case <-first:
	case <-ctx.Done():
	case <-o.Stop:
		return Result{}, ErrUnfinished
	}
	err := m.follow(ctx)
	if err == nil {
		err = m.confirmEvents(ctx, from, n)
	}
	if cause := context.Cause(ctx); cause != nil {
		err = cause
	}
	return m.end(), err
}

// checkEvents returns an error if it is known that the events are off.
func (m *mirror) checkEvents(ctx context.Context, from *redisStore) error {
	if err := from.open(ctx); err != nil {
		return err
	}
	known := true
	for _, conn := range from.conns {
		config, err := redis.StringMap(conn.Do("config", "get", "notify-keyspace-events"))
		flags, reported := config["notify-keyspace-events"]
		if err != nil || !reported {
			known = false
		} else if !strings.Contains(flags, "E") || !strings.Contains(flags, "A") {
			return fmt.Errorf("%s sends no keyspace events: set its notify-keyspace-events to %sEA", from, flags)
		}
	}
	if known {
		m.noteEventsOn()
	} else {
		m.Warn("Redis does not say whether notify-keyspace-events has E and A: without them, changes arrive only in the last comparison")
	}
	if _, err := from.writeCounts(ctx); err != nil {
		m.Warn("the follower will not be able to confirm a switch, because " + err.Error())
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
	if m.areEventsOn() {
		subscribed()
	}
	for _, conn := range conns {
		group.Go(func() error { return m.receive(conn) })
	}
	group.Go(func() error {
		m.watchCounters(ctx, subscribed)
		return nil
	})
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

// watchCounters notes if Redis is written without sending events, for as long as they are not known to be on. It calls observed once it
// has watched for a while.
func (m *mirror) watchCounters(ctx context.Context, observed func()) {
	defer observed()
	servers := &redisStore{Redis: m.redis}
	defer servers.close()
	before, _ := servers.states(ctx) // the end does not depend on this
	for !m.areEventsOn() && chans.Await(ctx, time.After(quietTime)) {
		now, _ := servers.states(ctx)
		notGrown := func(a, b serverState) bool { return b.changes <= a.changes }
		if len(before) == len(now) && !slices.EqualFunc(before, now, notGrown) {
			m.mu.Lock()
			m.mu.silent = !m.mu.eventsOn
			m.mu.Unlock()
		}
		before = now
		observed()
	}
}

func (m *mirror) areEventsOn() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.eventsOn
}

func (m *mirror) noteEventsOn() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.lost = m.mu.lost || m.mu.silent
	m.mu.eventsOn, m.mu.silent = true, false
}

func (m *mirror) receive(conn redis.PubSubConn) error {
	var expiredHash []byte // the key of the last event if that was hexpired: a del follows it for the last field
	for {
		switch message := conn.Receive().(type) {
		case error:
			return message
		case redis.Message:
			m.noteEventsOn()
			digits, event, _ := strings.Cut(strings.TrimPrefix(message.Channel, "__keyevent@"), "__:")
			number := int(numberOf(digits))
			ended := event == "expired" || event == "evicted" || event == "hexpired" || (event == "del" && expiredHash != nil && bytes.Equal(message.Data, expiredHash))
			expiredHash = nil
			if event == "hexpired" {
				expiredHash = message.Data
			}
			if key, err := m.redis.stored(number, string(message.Data)); err == nil && m.redis.wants(number) && event != "keymiss" { // the last comparison has the error
				m.changed(key, !ended)
			}
		}
	}
}

// wants reports whether a database is moved.
func (r *Redis) wants(number int) bool { return r.Database == AllDatabases || r.Database == number }
