package redis

import (
	"bytes"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/transport/budget"
)

// queue has the commands between MULTI and EXEC.
type queue struct {
	commands [][][]byte
	keys     map[string]bool
	// began is the time of MULTI.
	began time.Time
	// broken is set once a command was refused. Client libraries send all of them at once, so EXEC is refused, too.
	broken bool
	// retriable is that refusal, if the same transaction may succeed later.
	retriable engine.Error
}

// A transaction may have maxQueuedBytes, for its watches and commands together. One for a partition may have more. Each word counts
// wordBytes besides its length.
const (
	maxQueuedBytes = 2 * txn.MaxBytes
	wordBytes      = 40
)

// resizeTransaction sets the memory of the watches and queued commands, or returns why it cannot.
func (c *call) resizeTransaction(bytes int) (refusal engine.Error) {
	if bytes > max(c.transactionBytes, maxQueuedBytes) && bytes > c.commandBytes()/2 {
		return c.reported(engine.Errorf("ERR the node has no memory for a transaction of more than %d MiB: split it, or raise the limit with kvctl config set %s", bytes>>20, topology.KeyMaxCommandBytes))
	}
	if err := c.transactionMemory.ResizeWithin(c.ctx, budget.Expansion*bytes, c.patience()); err != nil {
		return c.reported(errorReply(err))
	}
	c.transactionBytes = bytes
	return ""
}

// patience returns how long a command may wait for memory. The commands of a transaction share one patience. Otherwise a hundred
// transactions that cannot all fit would each wait again whenever one of them is refused, for minutes in all.
func (c *conn) patience() time.Duration {
	if c.queue == nil {
		return budget.Patience
	}
	return budget.Patience - time.Since(c.queue.began)
}

// breakTransaction makes EXEC fail, and drops the queued commands at once, since other transactions may be waiting for their memory.
func (c *conn) breakTransaction(refusal engine.Error) {
	if c.queue.broken {
		return
	}
	c.queue, c.watches = &queue{broken: true, began: c.queue.began}, nil
	if strings.HasPrefix(string(refusal), "TRYAGAIN ") {
		c.queue.retriable = refusal
	}
	c.transactionMemory.Shrink(0)
	c.transactionBytes = 0
}

// endTransaction forgets the queued commands and the watches.
func (c *conn) endTransaction() {
	c.transactionMemory.Shrink(0)
	c.transactionBytes = 0
	c.queue, c.watches = nil, nil
}

func multi(c *call) any {
	if c.queue != nil {
		return engine.Error("ERR MULTI calls can not be nested")
	}
	c.queue = &queue{keys: map[string]bool{}, began: time.Now()}
	for w := range c.watches {
		c.queue.keys[w.key] = true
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
	size := c.transactionBytes
	for _, a := range c.args {
		size += len(a) + wordBytes
	}
	if !c.hasCollections() {
		for _, key := range c.database.StoredAll(c.def.Keys(c.args)) {
			q.keys[string(key)] = true
		}
		if len(q.keys) > txn.MaxKeys || size > maxQueuedBytes {
			return c.reported(errTooMuch)
		}
	}
	if refusal := c.resizeTransaction(size); refusal != "" {
		return refusal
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
	case def.TraitsOf(c.args).Has(engine.NoMulti):
		return "send it before MULTI or after EXEC"
	case def.Has(engine.AllKeys) && !c.rule().IsKeyspace():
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
	defer c.endTransaction() // the memory counts while the commands run
	c.queue, c.watches = nil, nil
	if q.retriable != "" {
		return q.retriable
	}
	if q.broken {
		return engine.Error("EXECABORT Transaction discarded because of previous errors.")
	}
	p := c.program(q.commands...)
	p.Multi = true
	for w, was := range watches {
		p.Watches = append(p.Watches, engine.Watch{Key: []byte(w.key), Was: was})
		if w.namespace != c.namespace {
			return engine.Errorf("EXECABORT Transaction discarded because it watches a key of namespace %s: all its keys must be in one namespace", w.namespace)
		}
	}
	r, err := c.executeWithLibraries(p)
	if err != nil && strings.HasPrefix(errorText(err), "ERR ") { // Redis would not try again after it
		return "EXECABORT Transaction discarded because of: " + c.failure(err)[len("ERR "):]
	}
	return c.replyOf(r, err)
}
