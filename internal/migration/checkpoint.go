package migration

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// checkpointKey belongs to no database, so clients of Redis do not see it.
const checkpointKey = database.Begin + "follower"

// checkpoint says what a namespace has of a Redis. It is stored as JSON.
type checkpoint struct {
	// Writer is random for each process, so that no two write the same one.
	Writer string
	// Database is that of the address. Slots is a hash of the shards of a cluster's slots.
	Database int
	Slots    uint64
	// Shards is empty while a snapshot is loaded, and after the end.
	Shards []position
	// SafeUntil and Lead are those of expiries.
	SafeUntil int64
	Lead      time.Duration
	// Batch counts the batches.
	Batch uint64
}

// A batch is sent once it has so much. It then fits into a round of consensus, unless its commands are large.
const (
	batchCommands = 2000
	batchWords    = 12_000
	batchBytes    = 2 << 20
)

// batch is the commands that are applied with the next checkpoint.
type batch struct {
	commands     [][]string
	words, bytes int
}

func (b *batch) add(words []string) {
	b.commands, b.words = append(b.commands, words), b.words+len(words)
	for _, word := range words {
		b.bytes += len(word)
	}
}

func (b *batch) full() bool {
	return len(b.commands) >= batchCommands || b.words >= batchWords || b.bytes >= batchBytes
}

var errTakenOver = permanent{errors.New("another follower has taken the namespace over, or it was emptied")}

// commit applies the batch together with the checkpoint, exactly once (rule 1).
func (f *follower) commit(ctx context.Context) error {
	next, safeUntil := f.at, f.stored.SafeUntil
	next.Shards, next.SafeUntil, next.Lead, next.Batch = slices.Clone(f.at.Shards), f.expiries.safeUntil, f.expiries.lead, f.stored.Batch+1
	if f.batch.commands == nil && slices.Equal(next.Shards, f.stored.Shards) && next.SafeUntil == safeUntil && next.Writer == f.stored.Writer {
		return nil
	}
	encoded, err := json.Marshal(next)
	if err == nil {
		err = f.swap(ctx, string(encoded))
	}
	if err != nil {
		return err
	}
	if f.stored = next; isPast(safeUntil) && f.guarded {
		return errExpired
	}
	return nil
}

const errExpired = beginAgain("keys may have expired in Kvasir before Redis' changes of them had arrived")

// swap sends the batch, with a value for the checkpoint, until its outcome is known.
func (f *follower) swap(ctx context.Context, value string) error {
	call := client.RedisCall{Key: []byte(checkpointKey), Writes: true, Commands: slices.Insert(f.batch.commands, 0, []string{"checkpoint", checkpointKey, f.encoded, value})}
	f.batch = batch{}
	err := f.insist(ctx, func() error {
		_, err := f.to.Client.Redis(ctx, call, client.Namespace(f.to.Name))
		if err == nil || !strings.Contains(err.Error(), string(engine.ErrCheckpoint)) {
			return err
		}
		now, err := f.readCheckpoint(ctx) // an earlier attempt may have succeeded
		if err == nil && string(now.Value) != value {
			return errTakenOver
		}
		return err
	})
	if err == nil {
		f.encoded = value
	} else if strings.Contains(err.Error(), "command 1 is unknown") {
		return permanent{errors.New("the cluster runs an older version of Kvasir, which cannot follow: upgrade all of its nodes first")}
	}
	return err
}

func (f *follower) readCheckpoint(ctx context.Context) (client.Value, error) {
	v, err := f.to.Client.Get(ctx, []byte(checkpointKey), client.Namespace(f.to.Name))
	if errors.Is(err, client.ErrNotFound) {
		return client.Value{}, nil
	}
	return v, err
}

// insist repeats a request to the cluster while it may still succeed, or until the follower has been stopped for a while.
func (f *follower) insist(ctx context.Context, try func() error) error {
	for began := time.Now(); ; {
		err := try()
		if _, again := err.(beginAgain); err == nil || again || !mayPass(err) || f.stopped() && time.Since(began) > time.Minute {
			return err
		}
		if f.Show(Status{Phase: Waiting, Problem: err.Error()}); !chans.Await(ctx, time.After(retryPause)) {
			return ctx.Err()
		}
	}
}

// recall reads the checkpoint of an earlier follower, and returns its version.
func (f *follower) recall(ctx context.Context) (client.Version, error) {
	v, err := f.readCheckpoint(ctx)
	f.encoded, f.stored = string(v.Value), checkpoint{SafeUntil: math.MaxInt64}
	if err == nil && v.Value != nil && json.Unmarshal(v.Value, &f.stored) != nil {
		err = permanent{fmt.Errorf("the key %s is no checkpoint of this version: delete it", checkpointKey)}
	}
	f.at, f.expiries = f.stored, newExpiries(f.stored.SafeUntil, f.stored.Lead)
	f.at.Writer, f.at.Shards = rand.Text(), slices.Clone(f.stored.Shards)
	return v.Receipt.Version, err
}

// claim takes the namespace over (rule 2), if nobody has written it since the checkpoint of a version. It notes the deferred expiries meanwhile.
func (f *follower) claim(ctx context.Context, since client.Version) error {
	foreign := false
	err := f.to.records(ctx, nil, func(page []client.Record) error {
		for _, r := range page {
			if foreign = r.Version.Timestamp > since.Timestamp; foreign {
				return ErrNotEmpty
			} else if at := r.ExpiresAt.UnixMilli(); isDeferred(at) {
				f.expiries.stored(string(r.Key), at)
			}
		}
		return nil
	})
	if foreign {
		if now, err := f.readCheckpoint(ctx); err != nil || string(now.Value) != f.encoded {
			return errors.Join(errContested, err)
		} else if !f.Replace {
			return permanent{ErrNotEmpty}
		}
		f.at.Shards, err = nil, nil
	}
	if err == nil {
		err = f.commit(ctx)
	}
	if err == errTakenOver {
		return errContested
	}
	return err
}

// errContested is the error while another follower writes, or the last batch of one that has died arrives.
var errContested = errors.New("another follower is writing the namespace")
