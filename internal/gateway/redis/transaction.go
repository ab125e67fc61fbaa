package redis

import (
	"bytes"
	"fmt"
	"strings"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/txn"
)

// queue has the commands between MULTI and EXEC.
type queue struct {
	commands [][][]byte
	keys     map[string]bool
	bytes    int
	// broken is set once a command was refused. Client libraries send all of them at once, so EXEC is refused, too.
	broken bool
}

// watch is a key as it was at WATCH.
type watch struct {
	namespace string
	key       []byte
	was       client.Value // only whether there is a value counts, not its bytes
}

// holds reports whether nobody has written the key. A deletion has a version as well, until it is removed from the disks.
func (w watch) holds(now client.Value) bool {
	return (w.was.Value == nil) == (now.Value == nil) && w.was.ExpiresAt.Equal(now.ExpiresAt) &&
		(w.was.Receipt.Version == now.Receipt.Version || now.Value == nil && now.Receipt.Version.IsZero())
}

// maxQueuedBytes bounds the commands of a transaction. Each counts commandBytes besides its words.
const (
	maxQueuedBytes = 2 * txn.MaxBytes
	commandBytes   = 64
)

func multi(c *call) {
	if c.queue != nil {
		c.refuse("ERR MULTI calls can not be nested")
		return
	}
	c.queue = &queue{keys: map[string]bool{}}
	for _, w := range c.watches {
		c.queue.keys[string(w.key)] = true
	}
	c.ok()
}

// enqueue keeps a command for EXEC, unless it cannot be part of a transaction.
func (c *call) enqueue() {
	q := c.queue
	if why := c.def.outsideOnly(); why != "" {
		c.refuse(fmt.Sprintf("ERR %s cannot be part of a transaction: %s", strings.ToUpper(c.def.name), why))
		return
	}
	if c.def.data != nil && !c.hasDatatype() || c.def.reaches && !c.transactional() {
		return
	}
	if !q.broken { // else nobody needs it
		q.bytes += commandBytes
		args := make([][]byte, len(c.args))
		for i, a := range c.args {
			args[i], q.bytes = bytes.Clone(a), q.bytes+len(a)+commandBytes/2
		}
		for _, key := range c.def.keys(args) {
			q.keys[string(key)] = true
		}
		q.commands = append(q.commands, args)
		if len(q.keys) > txn.MaxKeys && !c.hasCollections() || q.bytes > maxQueuedBytes {
			c.refuse(errTooMuch)
			return
		}
	}
	c.status("QUEUED")
}

var errTooMuch = fmt.Sprintf("ERR a transaction can have at most %d keys and %d MiB: split it, or send the commands without MULTI", txn.MaxKeys, txn.MaxBytes>>20)

// transactional refuses a command unless the namespace has transactions.
func (c *call) transactional() bool {
	if ns := c.cfg.Topology().Namespace(c.namespace); ns == nil || ns.Conditional { // as in conditional
		return true
	}
	c.refuse(fmt.Sprintf("ERR the command was not executed, because namespace %s has no transactions or scripts: %s", c.namespace, c.better()))
	return false
}

func discard(c *call) {
	if c.queue == nil {
		c.refuse("ERR DISCARD without MULTI")
		return
	}
	c.queue, c.watches = nil, nil
	c.ok()
}

func exec(c *call) {
	q, watches := c.queue, c.watches
	if q == nil {
		c.refuse("ERR EXEC without MULTI")
		return
	}
	c.queue, c.watches = nil, nil
	if q.broken {
		c.refuse("EXECABORT Transaction discarded because of previous errors.")
		return
	}
	var watched [][]byte
	for _, w := range watches {
		if w.namespace != c.namespace {
			c.refuse(fmt.Sprintf("EXECABORT Transaction discarded because it watches a key of namespace %s: all its keys must be in one namespace", w.namespace))
			return
		}
		watched = append(watched, w.key)
	}
	needs := needs{read: watched}
	for _, args := range q.commands {
		needs.add(c.commands.find(args), args)
	}
	c.atomically(needs, "EXECABORT Transaction discarded because of: ", &program{commands: q.commands, multi: true, watches: watches})
}

func watchKeys(c *call) {
	if c.queue != nil {
		c.refuse("ERR WATCH inside MULTI is not allowed")
		return
	}
	if !c.transactional() {
		return
	}
	var keys [][]byte
	known := map[string]bool{}
	for _, w := range c.watches {
		known[string(w.key)] = known[string(w.key)] || w.namespace == c.namespace
	}
	for _, key := range c.args[1:] {
		if !known[string(key)] {
			keys, known[string(key)] = append(keys, bytes.Clone(key)), true
		}
	}
	if len(c.watches)+len(keys) > txn.MaxKeys {
		c.refuse(errTooMuch)
		return
	}
	values, err := c.readAll(keys)
	for i, v := range values {
		if v.Value != nil {
			v.Value = []byte{}
		}
		c.watches = append(c.watches, watch{c.namespace, keys[i], v})
	}
	c.okOr(err)
}

func unwatch(c *call) {
	c.watches = nil
	c.ok()
}
