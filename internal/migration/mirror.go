package migration

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// mirror makes one store equal to another by copying whole keys. That may be repeated, so it needs no checkpoint. It is the way to a Redis,
// and the way from one that forbids replication.
type mirror struct {
	*Options
	redis    *Redis
	from, to store
	// removes is set if keys that only the target has are deleted.
	removes bool
	result  Result
	// refusals has why keys are not in the target as they should be, up to maxRefusals.
	refusals map[string]dump.Refusal
	// trimmed has the streams that were just written to a Redis without some of their pending entries.
	trimmed map[string]bool
	mu      struct {
		sync.Mutex
		// dirty has the keys that have changed since they were read, with their size. since is when the first of them was reported.
		dirty      map[string]bool
		dirtyBytes int
		since      time.Time
		// lost is set if changes may have been missed.
		lost bool
		// writtenAt is when a key was last reported that has not just expired.
		writtenAt time.Time
		// eventsOn is set once Redis is known to send keyspace events. silent is set if it has been written before that.
		eventsOn, silent bool
	}
}

const (
	maxDirtyBytes = 32 << 20
	maxRefusals   = 10_000
)

func newMirror(o *Options, r *Redis, from, to store) *mirror {
	m := &mirror{Options: o, redis: r, from: from, to: to, removes: true, refusals: map[string]dump.Refusal{}, trimmed: map[string]bool{}}
	m.mu.dirty = map[string]bool{}
	return m
}

// changed notes a key that has to be copied. written is false if it has only expired, or is tried again.
func (m *mirror) changed(key string, written bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if written {
		m.mu.writtenAt = time.Now()
	}
	if len(m.mu.dirty) == 0 {
		m.mu.since = time.Now()
	}
	if m.mu.dirtyBytes > maxDirtyBytes {
		m.mu.lost = true
	} else if !m.mu.dirty[key] {
		m.mu.dirty[key], m.mu.dirtyBytes = true, m.mu.dirtyBytes+len(key)+64
	}
}

func (m *mirror) lose() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.lost = true
}

// quietFor reports whether nothing has been written for some time.
func (m *mirror) quietFor(d time.Duration) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return time.Since(m.mu.writtenAt) >= d
}

// catchUp copies what has been reported so far. It compares everything if that is not all.
func (m *mirror) catchUp(ctx context.Context) (err error) {
	m.mu.Lock()
	dirty, since, lost, silent := m.mu.dirty, m.mu.since, m.mu.lost, m.mu.silent
	m.mu.dirty, m.mu.dirtyBytes, m.mu.lost = map[string]bool{}, 0, false
	m.mu.Unlock()
	if lost {
		if err = m.pass(ctx); err != nil {
			m.lose()
		}
		return err
	}
	for keys := range slices.Chunk(slices.Sorted(maps.Keys(dirty)), pageKeys) {
		if err == nil {
			err = m.copyKeys(ctx, keys)
		}
		for i := 0; i < len(keys) && err != nil; i++ {
			m.changed(keys[i], false)
		}
	}
	status := Status{Phase: Following, Keys: m.result.Keys, Changes: m.result.Changes}
	if m.result.Changes += int64(len(dirty)); len(dirty) > 0 {
		status.Lag = time.Since(since)
	}
	if silent {
		status = Status{Phase: Waiting, Problem: "Redis is being written, but sends no keyspace events: set notify-keyspace-events to EA, or changes arrive only in the last comparison"}
	}
	if err == nil {
		m.Show(status)
	}
	return err
}

// omit leaves something out, and counts it.
func (m *mirror) omit(one omission) error { return m.leaveOut(&m.result.LeftOut, one) }

// pass compares all keys, and copies those that differ. It meets each key that is left out, so it counts those again.
func (m *mirror) pass(ctx context.Context) (err error) {
	m.result.Keys, m.result.Extra, m.result.LeftOut = 0, 0, LeftOut{}
	m.result.Outside, err = walk(ctx, m.redis, m.from, m.to, func(keys []string) error {
		m.result.Keys += int64(len(keys))
		m.Show(Status{Phase: Copying, Keys: m.result.Keys})
		return differences(ctx, m.from, m.to, keys, func(found []unequal) error {
			return m.write(ctx, topology.Convert(found, func(u unequal) *entry { return u.a }))
		})
	}, func(keys []string) error {
		if m.result.Extra += len(keys); !m.removes {
			return nil
		}
		return m.copyKeys(ctx, keys)
	})
	if err != nil {
		return err
	}
	return m.copyLibraries(ctx)
}

func (m *mirror) copyKeys(ctx context.Context, keys []string) error {
	entries, err := describe(ctx, m.from, keys)
	if err != nil {
		return err
	}
	for from, to := range portions(entries) {
		if err = fill(ctx, entries[from:to]); err == nil {
			err = m.write(ctx, entries[from:to])
		}
		if err != nil {
			break
		}
	}
	return err
}

// write stores entries that were filled.
func (m *mirror) write(ctx context.Context, entries []*entry) error {
	var commands []command
	for _, e := range entries {
		delete(m.refusals, e.key)
		if e.excluded {
			if err := m.omit(keyOmission(e.key, string(e.refused))); err != nil {
				return err
			}
		}
		switch {
		case e.excluded && len(e.key) > topology.MaxKeyBytes:
		case e.excluded, e.kind == absent:
			commands = append(commands, commandFor(m.to, e.key, "del"))
		case e.refused != "":
			m.refuse(e.key, e.refused)
		case e.kind == "string":
			commands = append(commands, commandFor(m.to, e.key, "set", append([]string{e.value}, e.lifetime("px")...)...))
		default:
			var err error
			if commands, err = m.writeCollection(ctx, e, commands); err != nil {
				return err
			}
		}
	}
	if err := m.send(ctx, commands); err != nil {
		return err
	}
	return m.restoreStreams(ctx)
}

// lifetime returns a word and the milliseconds that are left, or nothing.
func (e *entry) lifetime(word string) []string {
	if e.expiresAt == 0 {
		return nil
	}
	return []string{word, strconv.FormatInt(max(e.expiresAt-time.Now().UnixMilli(), 1), 10)}
}

// writeCollection appends the commands for a collection. It sends them if that is not small.
func (m *mirror) writeCollection(ctx context.Context, e *entry, commands []command) ([]command, error) {
	commands = append(commands, commandFor(m.to, e.key, "del"))
	for members, err := range e.pieces(ctx) {
		var lines [][]string
		if err == nil {
			lines, err = dump.Commands(m.to.spell(e.key), e.kind, members)
		}
		for _, words := range lines {
			if words = m.to.fit(words); words != nil {
				commands = append(commands, command{e.key, words})
			}
		}
		if refusal, is := err.(dump.Refusal); is {
			m.refuse(e.key, refusal)
			return commands, nil
		} else if err == nil && !e.isSmall() {
			commands, err = nil, m.send(ctx, commands)
		}
		if err != nil {
			return nil, err
		}
	}
	if words := e.lifetime("pexpire"); words != nil {
		commands = append(commands, commandFor(m.to, e.key, words[0], words[1]))
	}
	return commands, nil
}

func (m *mirror) send(ctx context.Context, commands []command) error {
	replies, err := m.to.run(ctx, commands)
	for i := 0; i < len(commands) && err == nil; i++ {
		if refusal, is := replies[i].(dump.Refusal); is && commands[i].words[0] == "hpexpireat" && dump.LacksExpiries(refusal) {
			m.refuse(commands[i].key, "fields of the hash expire, which needs Redis 7.4 or Valkey 9: they are stored without their expiries")
		} else if is {
			m.refuse(commands[i].key, refusal)
		} else if claimed, is := replies[i].([]any); is && len(claimed) == 0 && commands[i].words[0] == "xclaim" {
			m.trimmed[commands[i].key] = true
		}
	}
	return err
}

// refuse notes why a key is not copied. One that has only changed meanwhile is tried again.
func (m *mirror) refuse(key string, why dump.Refusal) {
	if why == errChanged || dump.HasShifted(why) {
		m.changed(key, false)
	}
	if len(m.refusals) < maxRefusals {
		m.refusals[key] = why
	}
}

// end returns the result.
func (m *mirror) end() Result {
	for _, key := range slices.Sorted(maps.Keys(m.refusals)) {
		var refusal error = m.refusals[key]
		if key != database.Functions {
			refusal = fmt.Errorf("key %.100q: %w", key, refusal)
		}
		m.result.Refused = append(m.result.Refused, refusal)
	}
	return m.result
}

// idlePause is how long changes are collected before they are copied.
const idlePause = 50 * time.Millisecond

// follow catches up again and again, until it is stopped. It then reports whether the writers have stopped, too.
func (m *mirror) follow(ctx context.Context) error {
	work, cancel := context.WithCancel(ctx)
	defer cancel()
	first, inStep := make(chan struct{}), false
	go func() { // only the first pass is interrupted
		select {
		case <-m.Stop:
			cancel()
		case <-first:
		case <-work.Done():
		}
	}()
	var stoppedAt time.Time
	for pause := time.Duration(0); chans.Await(work, time.After(pause)); {
		err := m.catchUp(work)
		switch pause = idlePause; {
		case err != nil && (m.stopped() || !mayPass(err)):
			return errors.Join(ErrUnfinished, err)
		case err != nil:
			m.Show(Status{Phase: Waiting, Problem: err.Error()})
			pause = retryPause
		case !inStep:
			close(first)
			inStep = true
		case !m.stopped():
		case m.quietFor(quietTime):
			return m.catchUp(ctx)
		case stoppedAt.IsZero():
			stoppedAt = time.Now()
		case time.Since(stoppedAt) > quietTime:
			return ErrStillWritten
		}
	}
	return ErrUnfinished
}

// checkEmpty returns ErrNotEmpty if the target has keys or functions that would be replaced.
func (m *mirror) checkEmpty(ctx context.Context) error {
	if m.Replace {
		return nil
	}
	if have, _ := m.to.libraries(ctx); len(have) > 0 { // a failure shows in the scan, or when they are copied
		return ErrNotEmpty
	}
	return m.to.scan(ctx, func(keys []string) error {
		if slices.ContainsFunc(keys, m.redis.has) {
			return ErrNotEmpty
		}
		return nil
	})
}
