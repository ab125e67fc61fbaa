// Package engine runs the commands and scripts of Redis 7.0 on rows, with Redis' replies and errors. A command is one row of the table and
// one function. It does not know whether its rows are those of a Paxos round, of a transaction, or of single requests: the caller of
// Execute decides that. The package knows neither connections nor other nodes.
package engine

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/redis/function"
	"github.com/kvasirdb/kvasir/internal/redis/script"
	"github.com/kvasirdb/kvasir/internal/redis/waiting"
)

// Rows are the keys and pages of a namespace. An error ends the program, and nothing that it has written may count.
type Rows interface {
	// Get returns the same row for a key until the program writes that.
	Get(key []byte) (Row, error)
	// Put keeps the value, and deletes the key if that is nil. frees says that the write is a part of freeing space.
	Put(key, value []byte, expiry Expiry, frees bool) error
	// Scan yields the keys of users in order, until yield returns false.
	Scan(r Range, yield func(key, value []byte) bool) error
	// Holds reports whether a script may use a key that it has not declared. In a sharded namespace it always may, and this says whether the
	// key is in the shard that runs it.
	Holds(key []byte) bool
}

// Row is what a key has.
type Row struct {
	// Value is nil if there is none. It must not be changed.
	Value []byte
	// ExpiresAt is in milliseconds since 1970, or 0 for never.
	ExpiresAt int64
	Version   Version
}

// Version identifies a write. A deletion has one as well, until it is removed from the disks.
type Version struct{ Timestamp, Incarnation uint64 }

// Expiry says when a value expires, in milliseconds: At a time since 1970, or After it is written. The zero value stands for the time to
// live of the namespace.
type Expiry struct{ At, After int64 }

// Keep leaves the expiry of a key as it is. For a key without a value, it is the zero Expiry.
var Never, Keep = Expiry{After: -1}, Expiry{After: -2}

func (r Row) expiry() Expiry {
	if r.ExpiresAt == 0 {
		return Never
	}
	return Expiry{At: r.ExpiresAt}
}

// Range selects the keys with a prefix from Start on: at most Limit, unless that is 0.
type Range struct {
	Prefix, Start []byte
	Limit         int
	// Values is set if the caller needs them.
	Values bool
	// Interrupted, unless it is nil, lets a scan end early among many deleted keys. It then gets the last key that the scan has covered.
	Interrupted func(last []byte)
}

// Env is what a program runs in.
type Env struct {
	Namespace string
	// Version is that of the cluster. A command must store nothing that a node of this version would misunderstand.
	Version topology.Version
	// Rule is that of the namespace if it can have collections, and else zero.
	Rule          partition.Rule
	MaxValueBytes int
	Limits        Limits
	Scripts       Scripts
	Functions     *function.Cache
	Versions      script.Versions
	Cursors       *Cursors
	Lookups       *Lookups
	// Events is set if the namespace has keyspace events.
	Events bool
	// Receivers counts the subscribers of a channel.
	Receivers func(ctx context.Context, namespace string, channel []byte) int
	// Interest is set at the node that runs the rounds of the keys. Only that node knows whether somebody waits for them.
	Interest *waiting.Interest
	// Keyspace is nil outside the rounds and transactions of a namespace that is one partition or has shards.
	Keyspace Keyspace
	// HasDatabase reports whether SELECT of a number gives a database of a namespace, and not another namespace.
	HasDatabase func(namespace string, n database.Number) bool
	// Session is nil where the client is connected to another node.
	Session Session
}

// Lookups counts the keys that commands which only read have found, and those that they have not.
type Lookups struct{ Hits, Misses atomic.Int64 }

// Scripts keeps and runs scripts, as script.Cache does.
type Scripts interface {
	Compile(text []byte) (*script.Script, error)
	// Find returns nil if no script has the hash.
	Find(ctx context.Context, hash []byte) (*script.Script, error)
	Run(context.Context, *script.Script, script.Call) ([]byte, error)
}

// Session is the connection of the client.
type Session interface {
	// Serve returns the reply to a command with the trait Connection.
	Serve(cmd *Command, args [][]byte) any
	// MayPublish returns why the client may not publish in a channel, or "".
	MayPublish(channel []byte) Error
}

// Refusal is the error of a program that would fail in the same way again.
type Refusal string

// Error implements error.
func (r Refusal) Error() string { return string(r) }

func refusal(format string, args ...any) error { return Refusal(fmt.Sprintf(format, args...)) }

// ErrDeclined means that the program needs a Session, or a command of a later version.
var ErrDeclined = errors.New("the program cannot run within a round")

// execution is a program that runs.
type execution struct {
	*Env
	ctx     context.Context
	program *Program
	rows    Rows
	result  Result
	budget  collection.Budget
	// began is about when the program did. scriptBytes is what the running script has allocated.
	began                     time.Time
	scriptBytes, messageBytes int
	// allOrNothing is set once the failure of a command refuses the program.
	allOrNothing bool
	// changedLibraries is set once the program has written the libraries of functions.
	changedLibraries bool
}

// Execute runs a program. After an error, nothing that it has written may count. The result has no effects yet: the caller publishes its
// messages and hints once the writes have taken effect, since a program may run several times.
func Execute(ctx context.Context, p *Program, rows Rows, env *Env) (Result, error) {
	x := &execution{Env: env, ctx: ctx, program: p, rows: rows}
	if x.budget.Check = x.checkWork; env.Limits.Large {
		x.budget.MaxBytes = env.Limits.Bytes
	}
	err := x.runProgram()
	if reply := x.result.Reply; err == nil && env.Interest != nil && (len(reply) == 0 || reply[0] == blockedMark) {
		for _, k := range p.Awaits {
			env.Interest.Note(k)
		}
	}
	x.result.Written = Distinct(x.result.Written)
	return x.result, err
}

func (x *execution) runProgram() (err error) {
	p, reply := x.program, &x.result.Reply
	if p.Counts {
		return x.replyWithCounts()
	}
	if p.Samples {
		return x.replyWithSample()
	}
	if p.Probes {
		*reply = []byte{blockedMark}
	}
	for _, w := range p.Watches {
		now, err := x.rows.Get(w.Key)
		if err == nil && p.Probes {
			*reply = binary.AppendUvarint(*reply, flag(now.Value != nil, now.Version.Timestamp))
		} else if err != nil || !w.holds(now) {
			*reply = AppendReply(nil, NullArray{}, p.RESP3)
			return err
		}
	}
	if p.Multi {
		*reply = AppendArray(nil, len(p.Commands))
	}
	for i := 0; i < len(p.Commands) && err == nil; i++ {
		cmd := Find(p.Commands[i])
		if cmd == nil {
			return ErrDeclined
		}
		*reply, err = x.do(&call{Command: cmd, args: p.Commands[i], resp3: p.RESP3}, *reply)
		if p.ShortReply && len(*reply) > SmallBytes {
			return refusal("the replies have more than %d MiB together: nothing was written; ask for less, or use a Redis client", SmallBytes>>20)
		}
	}
	return err
}

// do runs a command, and appends its reply.
func (x *execution) do(c *call, to []byte) ([]byte, error) {
	c.execution, c.space = x, collection.Space{Store: c, Rule: x.Rule, Database: x.program.Database, Budget: &x.budget}
	x.budget.Bytes = len(x.result.Reply) + x.scriptBytes + x.messageBytes
	reply, err := c.serve()
	switch refused, is := err.(Error); {
	case is && x.allOrNothing:
		return nil, refusal("%s: %s; nothing was written", c.described(), err)
	case is && !c.space.Flushed:
		reply = refused
	case err == collection.ErrTooManyBytes:
		return nil, x.tooManyBytes()
	case is || err == collection.ErrDamaged:
		return nil, refusal("%s; nothing was written", err)
	case err != nil:
		if why, is := err.(Refusal); is && x.allOrNothing {
			err = refusal("%s: %s", c.described(), why)
		}
		return nil, err
	}
	switch r := reply.(type) {
	case Blocked:
		if x.program.Awaits != nil {
			return r.append(to), nil
		} else if x.program.Impatient {
			return nil, Refusal("a command would block")
		}
		reply = r.instead
	case Error:
		if x.allOrNothing {
			return nil, refusal("%s: %s; nothing was written", c.described(), r)
		}
	case receivers:
		x.result.Messages[len(x.result.Messages)-1].At = len(to)
		return to, nil
	}
	w := writer{b: to, resp3: c.resp3, limit: x.Limits.Bytes}
	if w.value(reply); len(w.b) > w.limit {
		return nil, x.tooManyBytes()
	}
	return w.b, nil
}

// Distinct returns keys without repetitions, in the order in which they are first named.
func Distinct(keys [][]byte) (out [][]byte) {
	if len(keys) < 2 {
		return keys
	}
	seen := make(map[string]bool, len(keys))
	out = make([][]byte, 0, len(keys))
	for _, key := range keys {
		if !seen[string(key)] {
			out, seen[string(key)] = append(out, key), true
		}
	}
	return out
}

// NoCollections is the error for a collection in a namespace that cannot have any.
func NoCollections(namespace string) string {
	return fmt.Sprintf("namespace %s has no lists, hashes, sets or streams: convert it with %s", namespace, topology.ConvertCommand(namespace))
}
