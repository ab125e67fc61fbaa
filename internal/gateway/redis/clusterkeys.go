package redis

import (
	"bytes"
	"context"
	"slices"
	"strconv"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/cluster"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// This file serves the commands about all keys at the cluster port. Clients send them to each master, so each answers for its own slots.

// slotCommands has the functions of those commands.
var slotCommands = map[string]func(*call, *cluster.Map) any{
	"scan":      (*call).scanSlots,
	"keys":      func(c *call, m *cluster.Map) any { return c.listSlots(&m.Covered) },
	"randomkey": (*call).sampleSlots,
	"dbsize":    (*call).countSlots,
	"flushdb":   (*call).flushSlots,
	"flushall":  (*call).flushSlots,
}

func (c *call) serveBySlots() any {
	m := c.slotMap()
	switch {
	case m == nil:
		return errorReply(topology.ErrNamespaceNotFound(c.namespace))
	case m.Ranges == nil:
		return cluster.ErrDown
	}
	return slotCommands[c.def.Name](c, m)
}

// listSlots returns the reply to a command that only reads, as if there were no keys but those in some slots.
func (c *call) listSlots(slots *cluster.Slots) any {
	if slots.IsAll() {
		return c.serveByEngine()
	}
	return c.replyOf(c.executeWithin(slots, c.args))
}

// executeWithin runs a command whose scans only yield the keys in some slots.
func (c *call) executeWithin(slots *cluster.Slots, args [][]byte) (engine.Result, error) {
	c.slots = slots
	p := c.program(args)
	return c.executeBy([]path{direct}, p, p.Footprint())
}

// scanWithin is a scan that only yields the keys in some slots.
func scanWithin(slots *cluster.Slots, keys engine.Range, yield func(key, value []byte) bool, scan func(engine.Range, func(key, value []byte) bool) error) error {
	count := slots.Count()
	if count == 0 {
		return nil
	}
	wanted := keys.Limit
	keys.Limit = 0
	if keys.Interrupted != nil { // a step of SCAN reads so many keys that about the wanted number are in the slots
		keys.Limit = min(wanted*partition.Slots/count, max(wanted, maxKeysOfStep))
	}
	read, yielded := 0, 0
	return scan(keys, func(key, value []byte) bool {
		read++
		if slots.HasKey(key) {
			yielded++
			if !yield(key, value) || yielded == wanted {
				return false
			}
		}
		if read == keys.Limit { // the engine would take fewer keys than it wants for the end of the scan
			keys.Interrupted(bytes.Clone(key))
			return false
		}
		return true
	})
}

// maxKeysOfStep bounds the keys that a step of SCAN reads, if its node has few slots.
const maxKeysOfStep = 10_000

// scanSlots serves SCAN.
func (c *call) scanSlots(m *cluster.Map) any {
	cursor, err := strconv.ParseUint(string(c.args[1]), 10, 64)
	if err != nil {
		return engine.Error("ERR invalid cursor")
	}
	scan := cluster.ResumeScan(c.ctx, c.cfg.Cursors, cursor, &m.Covered)
	args := slices.Clone(c.args)
	args[1] = strconv.AppendUint(nil, scan.Position, 10)
	r, err := c.executeWithin(&scan.Slots, args)
	step, succeeded := bytes.CutPrefix(r.Reply, engine.AppendArray(nil, 2))
	if err != nil || !succeeded {
		return c.replyOf(r, err)
	}
	end := engine.ReplyBytes(step, 1)
	position := bytes.Fields(step[:end])[1]
	if scan.Position, err = strconv.ParseUint(string(position), 10, 64); err != nil {
		return c.failure(err)
	}
	next := strconv.FormatUint(scan.Cursor(c.cfg.Cursors, cursor), 10)
	return c.counted(engine.AppendReply(nil, []any{next, engine.Encoded(step[end:])}, c.resp3))
}

// ownShards returns the namespace and the shards of this node, if the rounds of these can answer for its slots. Otherwise it returns nil, and a
// scan has to answer, or to refuse the client.
func (c *call) ownShards(m *cluster.Map) (*topology.Namespace, []int) {
	ns := c.cfg.Topology().Namespace(c.namespace)
	if ns == nil || !ns.IsSharded() || ns.HasStandbyView() || m.Own.IsAll() {
		return nil, nil
	}
	done, err := c.allowed(func() *kvv1.SessionCall { return getAllRequest(c.namespace, nil) })
	if err != nil {
		return nil, nil
	}
	done(nil)
	return ns, m.Own.Shards(ns.Partition)
}

// countSlots serves DBSIZE.
func (c *call) countSlots(m *cluster.Map) any {
	if ns, shards := c.ownShards(m); ns != nil {
		if counts := c.countShards(c.ctx, ns, shards); counts != nil {
			return counts[c.database.Index()].Keys
		}
	}
	return c.listSlots(&m.Own)
}

// sampleSlots serves RANDOMKEY.
func (c *call) sampleSlots(m *cluster.Map) any {
	ns, shards := c.ownShards(m)
	if r, ok := c.sampleAmong(ns, shards); ok {
		return c.counted(r.Reply)
	}
	return c.listSlots(&m.Own)
}

// countKeys is Server.countKeys for the keys that INFO reports at the connection's port.
func (c *conn) countKeys(ctx context.Context, t *topology.Topology, ns *topology.Namespace) *engine.KeyCounts {
	if !c.atClusterPort() {
		return c.Server.countKeys(ctx, t, ns)
	}
	switch m := c.slotMaps.Map(ctx, ns.Name); {
	case m == nil:
		return nil
	case ns.IsSharded():
		return c.countShards(ctx, ns, m.Own.Shards(ns.Partition))
	case m.Own.Has(0): // the count is for the whole namespace, so only one master reports it
		return c.Server.countKeys(ctx, t, ns)
	}
	return nil
}

// flushSlots serves FLUSHDB and FLUSHALL.
func (c *call) flushSlots(m *cluster.Map) any {
	if m.Covered.IsAll() || !engine.HasFlushSyntax(c.args) {
		return c.serveByEngine()
	}
	c.slots = &m.Covered
	p := c.program(c.args)
	err := c.flushByScan(p, p.Footprint())
	if replaced(err) {
		return c.flushSlots(m)
	}
	if err != nil {
		return c.failure(err)
	}
	c.tracked.AnyChanged(c.namespaceID())
	return engine.OK
}
