package redis

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/waiting"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// This file serves the commands of package datatype. Each runs in a step.

func datatypeCommand(cmd *engine.Command) *command {
	def := reads(cmd.Name, cmd.Arity, cmd.First, cmd.Last, min(cmd.First, 1), serveDatatype)
	def.data, def.writes = cmd, cmd.Effect != engine.Reads
	return def
}

func serveDatatype(c *call) {
	switch {
	case c.step != nil:
		c.abort = c.step.runDatatype(c)
	case !c.hasDatatype():
	case c.def.awaits(c.args):
		c.block()
	default:
		c.atomically(c.needs(c.args), "", c.asProgram())
	}
}

func (c *conn) needs(commands ...[][]byte) (n needs) {
	for _, args := range commands {
		n.add(c.commands.find(args), args)
	}
	return n
}

// hasCollections reports whether the namespace can have collections.
func (c *conn) hasCollections() bool {
	ns := c.cfg.Topology().Namespace(c.namespace)
	return ns != nil && ns.HasHeads()
}

func (c *conn) isCollection(value []byte) bool {
	return partition.IsCompound(value) && c.hasCollections()
}

func (c *conn) typeOf(value []byte) (t collection.Type) {
	if c.isCollection(value) {
		t, _ = collection.Describe(value)
	}
	return t
}

const errWrongType = engine.Error(engine.ErrWrongType)

func noCollections(namespace string) string {
	return fmt.Sprintf("namespace %s has no lists, hashes, sets or streams: make one that has them with kvctl namespace create NAME --redis --database-0", namespace)
}

// hasDatatype refuses a command of package datatype unless the namespace can serve it.
func (c *call) hasDatatype() bool {
	t := c.cfg.Topology()
	if c.def.data.Strings || c.hasCollections() || t.Namespace(c.namespace) == nil {
		return c.conditional()
	}
	text := "ERR " + noCollections(c.namespace)
	if ns := c.playground(t); ns != nil && ns.HasHeads() {
		text += ", or SELECT " + databaseOf(t, ns.Name)
	}
	c.refuse(text)
	return false
}

func (s *step) runDatatype(c *call) error {
	t, cmd := c.cfg.Topology(), c.def.data
	ns := t.Namespace(c.namespace)
	switch {
	case ns == nil:
		return kverror.AsError(topology.ErrNamespaceNotFound(c.namespace))
	case !cmd.Strings && !ns.HasHeads():
		return refusal("%s; nothing was written", noCollections(ns.Name))
	case s.round != nil:
		s.round.reclaims = cmd.Effect == engine.Removes
		defer func() { s.round.reclaims = false }()
	}
	reply, err := cmd.Run(engine.Env{
		Rows: datatypeRows{s}, Rule: ns.Partition, NowMillis: time.Now().UnixMilli(), MaxValueBytes: t.Settings.MaxValueBytes,
		Steps: &s.work, Three: c.reply.three, Scripted: s.inScript, Woken: s.program.woken,
	}, c.args)
	if err == collection.ErrDamaged || err == collection.ErrTooMuchWork {
		return refusal("%s; nothing was written", err)
	}
	if blocked, is := reply.(engine.Blocked); is && s.program.awaits != nil {
		c.b = appendBlocked(c.b, blocked)
	} else {
		c.value(reply)
	}
	return err
}

// datatypeRows are the rows of a step.
type datatypeRows struct{ *step }

// Get implements engine.Rows.
func (r datatypeRows) Get(key []byte) ([]byte, engine.Expiry, error) {
	v, err := r.rows.get(key)
	if errors.Is(err, client.ErrNotFound) {
		err = nil
	}
	return v.Value, engine.Expiry(millisOf(v.ExpiresAt)), err
}

// Put implements engine.Rows.
func (r datatypeRows) Put(key, value []byte, expiry engine.Expiry) error {
	switch {
	case value == nil:
		r.rows.remove(key)
	case expiry == engine.Never:
		r.rows.put(key, value, lifetime{ttl: client.Never})
	case expiry == engine.Keep:
		r.rows.put(key, value, lifetime{ttl: client.KeepTTL})
	default:
		r.rows.put(key, value, lifetime{at: timeOf(uint64(max(expiry, 0)))})
	}
	if !partition.IsPage(key) {
		r.written = append(r.written, key)
	}
	return r.rows.failure()
}

// Ready implements engine.Rows. Only the node that runs the rounds of a key knows whether somebody waits for it.
func (r datatypeRows) Ready(key []byte) {
	if k := waiting.KeyOf(r.outer.namespace, key); r.round == nil || r.round.interest.Has(k) {
		r.ready = binary.AppendUvarint(r.ready, uint64(k))
	}
}

// value answers with a reply of package datatype. It stops above maxReplyBytes, which step.do refuses.
func (r *reply) value(v any) {
	switch v := v.(type) {
	case nil:
		r.null()
	case bool:
		r.yes(v)
	case int:
		r.number(int64(v))
	case int64:
		r.number(v)
	case float64:
		r.double(engine.FormatDouble(v))
	case string:
		r.text(v)
	case []byte:
		r.bytes(v)
	case [][]byte:
		r.array(len(v))
		appendEach(r, v, r.bytes)
	case engine.Set:
		r.set(len(v))
		appendEach(r, v, r.bytes)
	case []any:
		r.array(len(v))
		appendEach(r, v, r.value)
	case engine.Map:
		r.pairs(len(v) / 2)
		appendEach(r, v, r.value)
	case engine.Status:
		r.status(string(v))
	case engine.Error:
		r.refuse(string(v))
	case engine.NullArray:
		r.nullArray()
	default:
		r.value(v.(engine.Blocked).Instead)
	}
}

func appendEach[T any](r *reply, all []T, appendOne func(T)) {
	for i := 0; i < len(all) && len(r.b) <= maxReplyBytes; i++ {
		appendOne(all[i])
	}
}
