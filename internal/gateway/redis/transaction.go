package redis

import (
	"bytes"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// queue has the commands between MULTI and EXEC.
type queue struct {
	commands [][][]byte
	keys     map[string]bool
	// bytes is the memory of the commands, and reserved the part of it that Server.reserve has counted.
	bytes, reserved int
	// broken is set once a command was refused. Client libraries send all of them at once, so EXEC is refused, too.
	broken bool
}

// watch is a key as it was at WATCH.
type watch struct {
	namespace string
	engine.Watch
}

// A transaction may always have maxQueuedBytes. One for a partition may have more, as far as the node has room. Each word counts wordBytes
// besides its length.
const (
	maxQueuedBytes = 2 * txn.MaxBytes
	wordBytes      = 40
)

// endTransaction forgets the queued commands and the watches.
func (c *conn) endTransaction() {
	if c.queue != nil {
		c.release(c.queue.reserved)
	}
	c.queue, c.watches = nil, nil
}

func multi(c *call) any {
	if c.queue != nil {
		return engine.Error("ERR MULTI calls can not be nested")
	}
	c.queue = &queue{keys: map[string]bool{}}
	for _, w := range c.watches {
		c.queue.keys[string(w.Key)] = true
	}
	return engine.OK
}

// enqueue keeps a command for EXEC, unless it cannot be part of a transaction.
func (c *call) enqueue() any {
	q := c.queue
	if why := c.outsideOnly(); why != "" {
		return engine.Errorf("ERR %s cannot be part of a transaction: %s", strings.ToUpper(c.def.Name), why)
	}
	if refused := c.unfit(c.def.Traits | engine.Plain); refused != "" {
		return refused
	} else if reaches(c.def) && !c.conditional() {
		return c.noTransactions()
	}
	if q.broken { // nobody needs it
		return queued
	}
	before := max(q.bytes, maxQueuedBytes)
	for _, a := range c.args {
		q.bytes += len(a) + wordBytes
	}
	if more := q.bytes - before; !c.hasCollections() {
		for _, key := range c.database.StoredAll(c.def.Keys(c.args)) {
			q.keys[string(key)] = true
		}
		if len(q.keys) > txn.MaxKeys || more > 0 {
			return c.reported(errTooMuch)
		}
	} else if more > 0 {
		if q.bytes > c.commandBytes()/2 || !c.reserve(more) {
			return c.reported(engine.Errorf("ERR the node has no room for a transaction of more than %d MiB: split it, or raise the limit with kvctl config set %s", q.bytes>>20, topology.KeyMaxCommandBytes))
		}
		q.reserved += more
	}
	q.commands = append(q.commands, topology.Convert(c.args, bytes.Clone))
	return queued
}

const queued = engine.Status("QUEUED")

// outsideOnly says why the command cannot be part of a transaction, or returns "".
func (c *call) outsideOnly() string {
	switch def := c.def; {
	case def.Name == "select":
		return "all its keys must be in one namespace and database, so send SELECT before MULTI"
	case def.Has(engine.NoMulti):
		return "send it before MULTI or after EXEC"
	case def.Has(engine.AllKeys) && (def.Has(engine.Connection) || !engine.OnePartition(c.rule())):
		return "it does not name its keys"
	}
	return ""
}

var errTooMuch = engine.Errorf("ERR a transaction can have at most %d keys and %d MiB: split it, or send the commands without MULTI", txn.MaxKeys, txn.MaxBytes>>20)

func discard(c *call) any {
	if c.queue == nil {
		return engine.Error("ERR DISCARD without MULTI")
	}
	c.endTransaction()
	return engine.OK
}

func exec(c *call) any {
	q, watches := c.queue, c.watches
	if q == nil {
		return engine.Error("ERR EXEC without MULTI")
	}
	defer c.release(q.reserved)
	if c.queue, c.watches = nil, nil; q.broken {
		return engine.Error("EXECABORT Transaction discarded because of previous errors.")
	}
	p := c.program(q.commands...)
	p.Multi = true
	for _, w := range watches {
		if p.Watches = append(p.Watches, w.Watch); w.namespace != c.namespace {
			return engine.Errorf("EXECABORT Transaction discarded because it watches a key of namespace %s: all its keys must be in one namespace", w.namespace)
		}
	}
	r, err := c.execute(p, p.Footprint())
	if err != nil && strings.HasPrefix(errorText(err), "ERR ") { // Redis would not try again after it
		return "EXECABORT Transaction discarded because of: " + c.failure(err)[len("ERR "):]
	}
	return c.replyOf(r, err)
}

func watchKeys(c *call) any {
	if c.queue != nil {
		return engine.Error("ERR WATCH inside MULTI is not allowed")
	} else if !c.conditional() {
		return c.noTransactions()
	}
	keys := slices.DeleteFunc(topology.Convert(engine.Distinct(c.database.StoredAll(c.args[1:])), bytes.Clone), func(key []byte) bool {
		return slices.ContainsFunc(c.watches, func(w watch) bool { return w.namespace == c.namespace && bytes.Equal(w.Key, key) })
	})
	if len(c.watches)+len(keys) > txn.MaxKeys {
		return errTooMuch
	}
	done, err := c.allowed(func() *kvv1.SessionCall { return getAllRequest(c.namespace, keys) })
	if err != nil {
		return errorReply(err)
	}
	values, err := c.db().GetAll(c.ctx, keys, c.ns(), client.Raw())
	done(err)
	for i, v := range values {
		was, _ := rowOf(v, nil)
		if was.Value = nil; v.Value != nil {
			was.Value = []byte{}
		}
		c.watches = append(c.watches, watch{c.namespace, engine.Watch{Key: keys[i], Was: was}})
	}
	return okOr(err)
}

func unwatch(c *call) any {
	c.watches = nil
	return engine.OK
}
