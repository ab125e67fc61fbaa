package redis

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/redis/waiting"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Interpreter runs programs within the rounds of a node, which needs no port for Redis. Rights were checked where they came from.
type Interpreter struct {
	cfg Config
	env engine.Env
}

// NewInterpreter returns an interpreter. It needs Topology, Run, Get, ReadWhole, Hub, Scripts, Cursors, Lookups and Crossings.
func NewInterpreter(cfg Config) *Interpreter {
	i := &Interpreter{cfg: cfg, env: newEnv(&cfg)}
	i.env.Interest = &waiting.Interest{}
	serveKills(&i.cfg)
	return i
}

// Tx has the keys of a Paxos round: see coordinator.Tx.
type Tx interface {
	Get(key []byte) (record.Record, error)
	Put(key, value []byte, ttlMillis, expiresAtMillis uint64, reclaims bool) error
	Scan(q partition.Query, yield func(key []byte) bool) (stoppedAt []byte, _ error)
	engine.Keyspace
	Create(page []byte)
	InPartition(key []byte) bool
	Crosses() bool
	Confine()
	LargeBytes() int
}

// maxTimeInRound is after how long a program of a partition is given up, and runs again as a large one.
const maxTimeInRound = 500 * time.Millisecond

// Run runs a program that was passed to Config.Run, and returns the result for that.
func (i *Interpreter) Run(ctx context.Context, namespace string, encoded []byte, tx Tx) (_ caspaxos.Verdict, result []byte) {
	p, ok := engine.DecodeProgram(encoded)
	if !ok {
		return caspaxos.Declined, nil
	}
	t := i.cfg.Topology()
	p.Database = p.Database.Within(t.Namespace(namespace))
	env := envIn(i.env, t, namespace)
	if size := tx.LargeBytes(); size > 0 {
		env.Limits.Large, env.Limits.Bytes, env.Limits.Time = true, size, t.Settings.MaxCommandTime
	} else if env.Rule.Groups() {
		env.Limits.Time = maxTimeInRound
	}
	if hasKeyspace(t, t.Namespace(namespace)) {
		env.Keyspace = tx
	}
	if p.Counts || p.Samples {
		tx.Confine()
	}
	if tx.Crosses() { // only the proposers of the keys know who waits for them
		env.Interest = nil
	}
	rows, observed := i.cfg.Crossings.Observe(namespace, p, roundRows{tx}, env)
	r, err := engine.Execute(ctx, p, rows, env)
	observed(err)
	switch _, exceeded := err.(engine.Exceeded); {
	case exceeded && env.Rule.Groups() && !env.Limits.Large:
		return caspaxos.TooLarge, nil
	case err == engine.ErrDeclined:
		return caspaxos.Declined, nil
	case err != nil:
		return caspaxos.Aborted, engine.EncodeResult(r, err)
	case len(r.Written) == 1 && !env.Rule.Groups():
		r.Written[0] = nil // the caller knows it, and the record of a key by itself has little room for results
	}
	return caspaxos.Applied, engine.EncodeResult(r, nil)
}

// roundRows are the rows of a round.
type roundRows struct{ tx Tx }

// Get implements engine.Rows.
func (r roundRows) Get(key []byte) (engine.Row, error) {
	got, err := r.tx.Get(key)
	row := engine.Row{Version: engine.Version{Timestamp: uint64(got.Version.Time), Incarnation: got.Version.Incarnation}}
	if got.Kind == record.Value {
		if row.Value, row.ExpiresAt = slices.Clip(got.Payload), got.ExpiresAt; row.Value == nil {
			row.Value = []byte{}
		}
	}
	return row, err
}

// Put implements engine.Rows.
func (r roundRows) Put(key, value []byte, expiry engine.Expiry, frees bool) error {
	ttl := uint64(expiry.After)
	switch expiry {
	case engine.Never:
		ttl = record.NeverExpires
	case engine.Keep:
		ttl = record.KeepsExpiry
	}
	return r.tx.Put(key, value, ttl, uint64(expiry.At), frees)
}

// Scan implements engine.Rows.
func (r roundRows) Scan(keys engine.Range, yield func(key, value []byte) bool) (err error) {
	start := keys.Prefix
	if bytes.Compare(keys.Start, start) > 0 {
		start = keys.Start
	}
	q := partition.Query{Start: start, End: record.PrefixEnd(keys.Prefix), Limit: keys.Limit, IsStep: keys.Interrupted != nil}
	stoppedAt, failure := r.tx.Scan(q, func(key []byte) bool {
		var row engine.Row
		if keys.Values {
			row, err = r.Get(key)
		}
		return err == nil && yield(bytes.Clone(key), row.Value)
	})
	if stoppedAt != nil {
		keys.Interrupted(stoppedAt)
	}
	return cmp.Or(err, failure)
}

// Create implements collection.Creator.
func (r roundRows) Create(page []byte) { r.tx.Create(page) }

// Holds implements engine.Rows.
func (r roundRows) Holds(key []byte) bool { return r.tx.InPartition(key) }

// Serve serves KVService.Redis.
func (i *Interpreter) Serve(ctx context.Context, req *kvv1.RedisRequest) (*kvv1.RedisResponse, error) {
	name := cmp.Or(req.GetNamespace(), topology.DefaultNamespace)
	ns := i.cfg.Topology().Namespace(name)
	if ns == nil {
		return nil, kverror.AsError(topology.ErrNamespaceNotFound(name))
	}
	if !ns.HasHeads() {
		return nil, refusal("%s", engine.NoCollections(name))
	}
	p := &engine.Program{Commands: topology.Convert(req.GetCommands(), (*kvv1.RedisCommand).GetWords), Multi: true, ShortReply: true}
	p.Database = database.Verbatim
	for n, args := range p.Commands {
		var cmd *engine.Command
		if len(args) > 0 {
			cmd = engine.Find(args)
		}
		traits := cmd.TraitsOf(args)
		isFunction := traits.Has(engine.Libraries) && !traits.Has(engine.Script)
		if cmd == nil || !(cmd.NamesKeys() || isFunction) || !cmd.Fits(args) || traits.Has(engine.Writes) && !req.GetWrites() {
			return nil, refusal("command %d is unknown, has the wrong number of words, names no keys, or writes without being allowed to", n+1)
		}
	}
	if req.GetSnapshot() != 0 {
		return i.serveSnapshot(ctx, ns, p, req)
	}
	i.cfg.Crossings.ObserveCall(name, req.GetKey(), p)
	r, err := readingWhole(ctx, &i.cfg, ns, p, envIn(i.env, i.cfg.Topology(), name), req.GetWrites(), func() (engine.Result, error) {
		r, _, err := runInRound(ctx, &i.cfg, ns, p, [][]byte{req.GetKey()}, req.GetWrites())
		return r, err
	})
	if replaced(err) {
		return i.Serve(ctx, req)
	} else if err == engine.ErrDeclined {
		err = refusal("the commands use another partition, or a node runs an older version that cannot serve them: nothing was written")
	}
	if err != nil {
		return nil, asError(err)
	}
	if len(r.Ready) > 0 {
		i.cfg.Hub.Signal(r.Ready)
	}
	return &kvv1.RedisResponse{Reply: r.Reply}, nil
}
