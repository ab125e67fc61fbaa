package migration

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

const checkpointKey = database.Checkpoint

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
	// LeftOut is what the namespace lacks of the snapshots and of the commands since.
	LeftOut LeftOut `json:",omitzero"`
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
	commands, safeUntil := f.batch.commands, f.stored.SafeUntil
	f.batch = batch{}
	unchanged := slices.Equal(f.at.Shards, f.stored.Shards) && f.expiries.safeUntil == safeUntil && f.at.Writer == f.stored.Writer && f.at.LeftOut == f.stored.LeftOut
	if commands == nil && unchanged {
		return nil
	}
	_, err := f.store(ctx, commands, nil)
	if failed, is := failedCommand(err); is {
		err = f.storeAllBut(ctx, failed, commands)
	}
	if err == nil && isPast(safeUntil) && f.guarded {
		return errExpired
	}
	return err
}

// commandFailure matches the refusal of a program in which a command has replied with an error.
var commandFailure = regexp.MustCompile(`([A-Z]+)(?: of (key "(?:[^"\\]|\\.)*"))?: ((?:ERR|WRONGTYPE|NOGROUP|BUSYGROUP|INVALIDOBJ) (?s:.*)); nothing was written`)

// failedCommand describes the command for which a batch was refused, if there is one. It has an option that Kvasir lacks, or needs a key
// that was left out.
func failedCommand(err error) (omission, bool) {
	if !errors.Is(err, client.ErrInvalidArgument) {
		return omission{}, false
	}
	m := commandFailure.FindStringSubmatch(err.Error())
	if m == nil {
		return omission{}, false
	}
	if m[1] == "FUNCTION" {
		return libraryOmission(fmt.Sprintf("Kvasir refuses it (%.200s)", m[3])), true
	}
	return omission{count: LeftOut{Commands: 1}, what: cmp.Or(m[2], "a command"), why: fmt.Sprintf("Kvasir cannot repeat the %s that Redis has run (%.200s)", m[1], m[3])}, true
}

// storeAllBut leaves out the commands of a batch that fail. The checkpoint of the batch counts the one that is known, and the next
// checkpoint the others. So the count is too low if the reply is lost, but never 0.
func (f *follower) storeAllBut(ctx context.Context, failed omission, commands [][]string) error {
	if err := f.omit(failed); err != nil {
		return err
	}
	replies, err := f.store(ctx, nil, commands)
	failures := int64(0)
	for _, reply := range replies {
		if _, is := reply.(dump.Refusal); is {
			failures++
		}
	}
	f.at.LeftOut.Commands += max(failures-1, 0)
	return err
}

// store is swap for the next checkpoint.
func (f *follower) store(ctx context.Context, required, optional [][]string) (replies []any, _ error) {
	next := f.at
	next.Shards, next.SafeUntil, next.Lead, next.Batch = slices.Clone(f.at.Shards), f.expiries.safeUntil, f.expiries.lead, f.stored.Batch+1
	encoded, err := json.Marshal(next)
	if err == nil {
		replies, err = f.swap(ctx, string(encoded), required, optional)
	}
	if err == nil {
		f.stored = next
	}
	return replies, err
}

const errExpired = beginAgain("keys may have expired in Kvasir before Redis' changes of them had arrived")

// swap sends commands, with a value for the checkpoint, until the outcome is known. If a required command fails, nothing is written.
// The optional ones stand before CHECKPOINT, where a failure is only a reply. There are no replies if they were lost.
func (f *follower) swap(ctx context.Context, value string, required, optional [][]string) (replies []any, _ error) {
	commands := slices.Concat(optional, [][]string{{"checkpoint", checkpointKey, f.encoded, value}}, required)
	call := client.RedisCall{Key: []byte(checkpointKey), Writes: true, Commands: commands}
	err := f.insist(ctx, func() error {
		reply, err := f.to.Client.Redis(ctx, call, client.Namespace(f.to.Name))
		if err == nil && optional != nil {
			replies, _ = dump.Parse(reply).([]any)
		}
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
	}
	return replies, err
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
	foreign, mayHaveExpired := false, f.encoded != "" && isPast(f.stored.SafeUntil) // the removal of expired fields is a write
	f.expiries.hashes.overflown = true                                              // nothing tells which have deferred fields
	err := f.to.records(ctx, nil, func(page []client.Record) error {
		for _, r := range page {
			foreign = r.Version.Timestamp > since.Timestamp && !(mayHaveExpired && f.to.isSwept(ctx, r.Key))
			if foreign {
				return ErrNotEmpty
			} else if at := r.ExpiresAt.UnixMilli(); isDeferred(at) {
				f.expiries.stored(string(r.Key), at)
			}
		}
		return nil
	})
	if err == nil {
		var stored client.Value
		stored, err = f.to.storedLibraries(ctx)
		foreign = stored.Receipt.Version.Timestamp > since.Timestamp
	}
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
