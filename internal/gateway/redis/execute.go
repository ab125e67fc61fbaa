package redis

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/pubsub"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// newEnv returns what the programs of all namespaces have in common.
func newEnv(cfg *Config) engine.Env {
	hasDatabase := func(namespace string, n database.Number) bool {
		t := cfg.Topology()
		return database.In(t.Namespace(namespace)) && (n == 0 || t.Namespace(namespaceOf(t, fmt.Sprint(n))) == nil)
	}
	return engine.Env{Scripts: cfg.Scripts, Functions: newFunctionCache(cfg), Cursors: cfg.Cursors, Lookups: cfg.Lookups, HasDatabase: hasDatabase, Receivers: func(ctx context.Context, namespace string, channel []byte) int {
		ns := cfg.Topology().Namespace(namespace)
		if ns == nil {
			return 0
		}
		return cfg.Hub.Publish(&pubsub.Message{NamespaceId: ns.Lineage(), Channel: channel, CountOnly: true}).Receivers(ctx)
	}}
}

// envIn completes an env for a namespace.
func envIn(env engine.Env, t *topology.Topology, namespace string) *engine.Env {
	ns := t.Namespace(namespace)
	env.Namespace, env.MaxValueBytes = namespace, t.Settings.ValueBytes(ns)
	env.Version = t.Version
	env.Versions.Redis, env.Versions.Valkey = t.RedisVersion(), t.ValkeyVersion()
	env.Limits = engine.Limits{Bytes: max(engine.SmallBytes, 3*env.MaxValueBytes), Time: t.Settings.MaxScriptTime, ScriptTime: t.Settings.MaxScriptTime}
	if ns != nil && ns.HasHeads() {
		env.Rule, env.Events = ns.Partition, ns.Feed.On()
	}
	return &env
}

// envHere returns the env of a program that runs at this node.
func (c *call) envHere() *engine.Env {
	env := envIn(c.env, c.cfg.Topology(), c.namespace)
	env.Session = session{c}
	return env
}

// executeHere runs a program at this node.
func (c *call) executeHere(ctx context.Context, p *engine.Program, rows engine.Rows) (engine.Result, error) {
	return engine.Execute(ctx, p, rows, c.envHere())
}

func (c *conn) program(commands ...[][]byte) *engine.Program {
	return &engine.Program{Commands: commands, RESP3: c.resp3, Database: c.database, IsAway: c.isAway()}
}

// isAway returns engine.Program.IsAway. Nodes of the release would decline such a program.
func (c *conn) isAway() bool {
	if c.chosen == "" {
		return false
	}
	t := c.cfg.Topology()
	home, _ := c.caller.Home(t)
	return c.chosen != home && t.Version >= topology.VersionRedis8
}

// serveByEngine returns the reply to a command that needs no connection.
func (c *call) serveByEngine() any {
	p := c.program(c.args)
	f := p.Footprint()
	if f.Any.Has(engine.Script) {
		s, refused := engine.FindScript(c.ctx, c.cfg.Scripts, c.def, c.args)
		switch {
		case s == nil:
			return refused
		case len(f.Keys) > txn.MaxKeys && !fitsRound(c.rule(), f.Keys):
			return c.reported(engine.Errorf("ERR a script can have at most %d keys, unless they share a partition", txn.MaxKeys))
		case len(f.Keys) > 0 && !c.conditional():
			return c.noTransactions()
		case s.NoWrites:
			f.Any &^= engine.Writes
		}
		c.script = s.Hash
	} else if refused := c.unfit(f.Any); refused != "" {
		return refused
	}
	if f.Any.Has(engine.Blocks) {
		return c.block()
	}
	if f.Any.Has(engine.Flushes) {
		return c.serveFlush(p, f)
	}
	return c.replyOf(c.execute(p, f))
}

// replyOf returns the reply of a program, or why nothing was done.
func (c *call) replyOf(r engine.Result, err error) any {
	if err != nil {
		return c.failure(err)
	}
	return c.counted(r.Reply)
}

// execute runs a program by its plan.
func (c *call) execute(p *engine.Program, f engine.Footprint) (engine.Result, error) {
	if r, served, err := c.readLocally(p, f); served {
		return r, err
	}
	ns := c.cfg.Topology().Namespace(c.namespace)
	paths := plan(p, f, ns)
	if paths[0] == direct && len(f.Keys) == 1 && !f.Any.Has(engine.Writes) && c.ahead == nil && ns != nil && ns.IsRow(f.Keys[0]) && c.cfg.SharesReads(ns, f.Keys[0]) {
		if r, err := c.executeBy([]path{round}, p, f); err == nil { // otherwise another node may be able to read
			return r, nil
		}
	}
	if paths[0] == direct && f.Any.Has(engine.Counts) && hasKeyspace(c.cfg.Topology(), ns) {
		if r, ok := c.sampleShards(ns, p, f); ok {
			return r, nil
		}
		if r, err := c.executeBy([]path{round}, p, f); err != engine.ErrDeclined && !replaced(err) { // otherwise the keys are scanned here
			return r, err
		}
	}
	r, err := c.executeBy(paths, p, f)
	if replaced(err) {
		return c.execute(p, f)
	}
	return r, err
}

// replaced reports whether a program has not run because another namespace has taken the name. That may need another plan.
func replaced(err error) bool {
	e, ok := errors.AsType[*kverror.Error](err)
	return ok && e.Reason == kverror.ReasonNamespaceChanged
}

// executeBy returns the result of a program that has taken effect, and sends its messages and hints.
func (c *call) executeBy(paths []path, p *engine.Program, f engine.Footprint) (r engine.Result, err error) {
	if f.Any.Has(engine.Writes) {
		c.writtenAt = 0
		defer func() { c.noteForLocalReads(f, r.Written) }()
	}
	if paths[0] == direct {
		r, err = c.directly(p, f)
	} else {
		r, err = c.atomically(paths, p, f)
	}
	if waitsForPartition(err, f) && fitsRound(c.rule(), f.Keys) {
		r, err = c.atomically([]path{round}, p, f)
	}
	if err != nil {
		return engine.Result{}, err
	}
	if len(r.Ready) > 0 {
		c.cfg.Hub.Signal(r.Ready)
	}
	if r.Written == nil && paths[0] == direct && f.Any.Has(engine.Writes) { // single requests do not tell
		r.Written = f.Keys
	}
	c.invalidateWritten(r.Written)
	r.Reply = c.publish(r)
	return r, nil
}

// waitsForPartition reports whether a program has done nothing because a large one has locked its partition. The client library gives up
// after seconds, and a round waits for as long as that takes, as Redis would.
func waitsForPartition(err error, f engine.Footprint) bool {
	e, ok := errors.AsType[*client.Error](err)
	return ok && e.Details[kverror.DetailBusy] != "" && !e.Is(client.ErrOutcomeUnknown) && !f.Any.Has(engine.Connection|engine.Channels) &&
		(len(f.Keys) <= 1 || !f.Any.Has(engine.Writes))
}

// atomically runs a program within a round or as a transaction.
func (c *call) atomically(paths []path, p *engine.Program, f engine.Footprint) (r engine.Result, err error) {
	if len(f.Keys) > 0 || c.rule().IsKeyspace() { // there, a script needs no KEYS
		done, refused := c.allowed(func() *kvv1.SessionCall { return c.request(p, f) })
		if refused != nil {
			return r, refused
		}
		defer func() { done(err) }()
	}
	ns := c.cfg.Topology().Namespace(c.namespace)
	if ns == nil || !ns.HasStandbyView() {
		return c.tryPaths(paths, p, f)
	}
	return readingWhole(c.ctx, &c.cfg, ns, p, c.envHere(), f.Any.Has(engine.Writes), func() (engine.Result, error) { return c.tryPaths(paths, p, f) })
}

// tryPaths runs a program by the first path that can.
func (c *call) tryPaths(paths []path, p *engine.Program, f engine.Footprint) (r engine.Result, err error) {
	var receipt client.Receipt
	if err = engine.ErrDeclined; paths[0] == round {
		r, receipt, err = c.inRound(p, f)
	}
	if err == engine.ErrDeclined && slices.Contains(paths, transaction) {
		r, receipt, err = c.optimistically(p, f)
		if exceedsTransaction(err, f) && fitsRound(c.rule(), f.Keys) {
			err = errNotInRound
		} else if !p.Multi && f.All.Has(engine.KeyByKey) {
			err = c.adviseFewerKeys(err, f)
		}
	}
	if err == errNotInRound && paths[len(paths)-1] == round {
		r, receipt, err = c.inRound(p, f)
	}
	receipt.Acknowledged = receipt.Needed // that is known of all keys
	for _, key := range r.Written {
		c.note(key, receipt, err)
	}
	return r, err
}

// errNotInRound is the error of a program within a partition that had to run as a transaction, and is too large for one.
var errNotInRound = refusal("the transaction or script exceeds %d keys, %d KiB of keys, %d MiB of values, or the memory or time of a small script: nothing was written. "+
	"The higher limits of a partition do not apply if it contains CLIENT, INFO, PUBSUB and the like, or publishes without writing: send such commands separately",
	txn.MaxKeys, txn.MaxKeyBytes>>10, txn.MaxBytes>>20)

// adviseFewerKeys adds the way out to the error of a command such as MSET or DEL that could not be one transaction. The node never splits
// the command by itself, because the client relies on its atomicity.
func (c *call) adviseFewerKeys(err error, f engine.Footprint) error {
	if exceedsTransaction(err, f) {
		return refusal("%s is atomic, so across partitions it is limited to %d keys, %d KiB of keys and %d MiB including values: nothing was written. "+
			"Send fewer keys in each command, or keep the keys in one partition, as with kvctl namespace set %s --partition none",
			strings.ToUpper(c.def.Name), txn.MaxKeys, txn.MaxKeyBytes>>10, txn.MaxBytes>>20, c.namespace)
	}
	e, ok := errors.AsType[*client.Error](err)
	if ok && e.Reason == kverror.ReasonDiskFull && !e.Is(client.ErrOutcomeUnknown) && f.All.Has(engine.Frees) {
		return kverror.Errorf(codes.ResourceExhausted, kverror.ReasonDiskFull,
			"the disks are too full for the locks that an atomic %s of several keys needs: nothing was deleted. Delete one key in each command", strings.ToUpper(c.def.Name))
	}
	return err
}

// exceedsTransaction reports whether a transaction has failed at a limit that is higher within a partition.
func exceedsTransaction(err error, f engine.Footprint) bool {
	if e, ok := errors.AsType[*client.Error](err); ok {
		field := e.Details["field"]
		return e.Details["limit"] != "" && (field == "keys" || field == "operations")
	}
	_, exceeded := err.(engine.Exceeded)
	return exceeded || (err != nil && len(f.Keys) > txn.MaxKeys)
}

// request describes a program to those who check rights.
func (c *call) request(p *engine.Program, f engine.Footprint) *kvv1.SessionCall {
	switch {
	case f.All.Has(engine.Flushes) && !p.Multi:
		return batchRequest(c.namespace, &kvv1.BatchOperation{Condition: &kvv1.Condition{}})
	case !f.Any.Has(engine.Writes):
		return getAllRequest(c.namespace, f.Keys)
	case f.All.Has(engine.Blind) && len(p.Commands) == 1 && !p.Multi && !f.Any.Has(engine.Edits):
		return batchRequest(c.namespace)
	}
	ops := topology.Convert(f.Keys, func(key []byte) *kvv1.BatchOperation { return &kvv1.BatchOperation{Key: key} })
	if f.All.Has(engine.Blind) && f.All.Has(engine.Plain) && !p.Multi { // a pipeline of SET needs no right to read
		return batchRequest(c.namespace, ops...)
	}
	return &kvv1.SessionCall{Request: &kvv1.SessionCall_Commit{Commit: &kvv1.CommitRequest{Namespace: c.namespace, Operations: ops}}}
}

func getRequest(namespace string, key []byte) *kvv1.SessionCall {
	return &kvv1.SessionCall{Request: &kvv1.SessionCall_Get{Get: &kvv1.GetRequest{Namespace: namespace, Key: key}}}
}

func getAllRequest(namespace string, keys [][]byte) *kvv1.SessionCall {
	return &kvv1.SessionCall{Request: &kvv1.SessionCall_GetAll{GetAll: &kvv1.GetAllRequest{Namespace: namespace, Keys: keys}}}
}

func batchRequest(namespace string, ops ...*kvv1.BatchOperation) *kvv1.SessionCall {
	return &kvv1.SessionCall{Request: &kvv1.SessionCall_Batch{Batch: &kvv1.BatchRequest{Namespace: namespace, Operations: ops}}}
}

// allowed checks the right to a request. done must be called with the outcome. The client library then acts for the node, which may do
// everything.
func (c *conn) allowed(request func() *kvv1.SessionCall) (done func(error), _ error) {
	t := c.cfg.Topology()
	if c.caller.Free(t) {
		return func(error) {}, nil
	}
	note, err := c.caller.Begin(t, request())
	if note == nil {
		return func(error) {}, err
	}
	return func(err error) {
		note(jsondoc.Fault(fromEngine(err)))
	}, nil
}

// inRound runs a program within a round. After engine.ErrDeclined, nothing was written.
func (c *call) inRound(p *engine.Program, f engine.Footprint) (engine.Result, client.Receipt, error) {
	ns := c.cfg.Topology().Namespace(c.namespace)
	if ns == nil {
		return engine.Result{}, client.Receipt{}, engine.ErrDeclined
	}
	r, receipt, err := runInRound(c.ctx, &c.cfg, ns, p, f.Keys, f.Any.Has(engine.Writes))
	for i, m := range r.Messages { // the proposer has checked nothing; this is for the audit log, mostly
		r.Messages[i].Withheld = c.caller.Use(c.cfg.Topology(), "Publish", c.namespace, m.Channel, topology.Write) != nil
	}
	return r, receipt, err
}

func runInRound(ctx context.Context, cfg *Config, ns *topology.Namespace, p *engine.Program, keys [][]byte, writes bool) (r engine.Result, _ client.Receipt, _ error) {
	result, receipt, err := cfg.Run(ctx, ns, keys, p.Encode(), len(p.Commands), !writes)
	shared := fitsRound(ns.Partition, keys)
	switch {
	case err != nil && kverror.AsError(err).Reason == kverror.ReasonOutcomeUnknown:
		return r, client.Receipt{}, errors.Join(err, client.ErrOutcomeUnknown)
	case err != nil && (shared || ctx.Err() != nil || replaced(err)):
		return r, client.Receipt{}, err
	case result == nil: // the client library may find a node that is better off
		return r, client.Receipt{}, engine.ErrDeclined
	}
	if r, err = engine.DecodeResult(result); !shared && len(r.Written) > 0 {
		r.Written = keys
	}
	v := receipt.GetVersion()
	return r, client.Receipt{N: int(receipt.GetN()), Needed: int(receipt.GetNeeded()), Version: client.Version{Timestamp: v.GetTimestamp(), Incarnation: v.GetIncarnation()}}, err
}
