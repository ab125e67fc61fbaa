package engine

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
	"github.com/kvasirdb/kvasir/internal/redis/waiting"
)

// call is a command that runs.
type call struct {
	*execution
	*Command
	args [][]byte
	// resp3 is set for RESP3, in which some replies have another shape. scripted is set within a script.
	resp3, scripted bool
	nowMillis       int64
	space           collection.Space
	// opened has one collection for each key, also if the command names that twice.
	opened []opened
}

type opened struct {
	*collection.Collection
	existed bool
}

// serve returns the reply of the command. The error is an Error if only the command has failed, which has then written nothing.
func (c *call) serve() (reply any, err error) {
	defer collection.Catch(&err)
	c.budget.Step(1)
	if c.Has(Collections) && !c.Rule.Groups() {
		return nil, refusal("%s; nothing was written", NoCollections(c.Namespace))
	}
	if slices.ContainsFunc(c.Keys(c.args), c.Rule.Reserves) {
		return nil, Refusal("keys that begin with eight bytes 0xFF are reserved in namespaces with a partition rule")
	}
	if c.Traits&(Collections|Writes|Frees) == Collections|Writes {
		for _, arg := range c.args[2:] {
			c.checkSize(len(arg))
		}
	}
	return c.run(c), nil
}

// described names the command and its first key, for an error.
func (c *call) described() string {
	if keys := c.Keys(c.args); len(keys) > 0 {
		return fmt.Sprintf("%s of key %.100q", strings.ToUpper(c.Name), keys[0])
	}
	return strings.ToUpper(c.Name)
}

// now returns the time of the command, in milliseconds since 1970.
func (c *call) now() int64 {
	if c.nowMillis == 0 {
		c.nowMillis = time.Now().UnixMilli()
	}
	return c.nowMillis
}

// check ends the command with an error, unless that is nil.
func check(err error) {
	if err != nil {
		collection.Fail(err)
	}
}

// require ends the command with an error reply, unless a condition holds.
func require(condition bool, reply string) {
	if !condition {
		collection.Fail(Error(reply))
	}
}

func refuse(format string, args ...any) { require(false, fmt.Sprintf(format, args...)) }

func (c *call) requireArity(fits bool) {
	if !fits {
		refuse("ERR wrong number of arguments for '%s' command", c.Name)
	}
}

func (c *call) checkSize(size int) {
	if size > c.MaxValueBytes {
		collection.Fail(refusal("string exceeds maximum allowed size of %d bytes (kvctl config show max_value_bytes)", c.MaxValueBytes))
	}
}

// stored returns the key of the namespace for one of the call's database.
func (c *call) stored(key []byte) []byte { return c.space.Database.Stored(key) }

func (c *call) get(key []byte) Row {
	row := c.row(c.stored(key))
	c.lookedUp(row.Value != nil)
	return row
}

func (c *call) row(stored []byte) Row {
	c.budget.Step(1)
	row, err := c.rows.Get(stored)
	check(err)
	return c.withKeyExpiry(row)
}

func (c *call) lookedUp(found bool) {
	switch {
	case c.Has(Writes) || c.Lookups == nil:
	case found:
		c.Lookups.Hits.Add(1)
	default:
		c.Lookups.Misses.Add(1)
	}
}

func (c *call) put(key, value []byte, expiry Expiry) {
	key = c.stored(key)
	check(c.rows.Put(key, value, expiry, c.Has(Frees)))
	if len(c.result.Written) < maxWritten {
		c.result.Written = append(c.result.Written, key)
	}
}

func (c *call) exists(key []byte) bool { return c.get(key).Value != nil }

// ready says that commands which are blocked on a key may now succeed.
func (c *call) ready(key []byte) {
	if k := waiting.KeyOf(c.Namespace, c.stored(key)); c.Interest == nil || c.Interest.Has(k) {
		c.result.Ready = binary.AppendUvarint(c.result.Ready, uint64(k))
	}
}

// Page implements collection.Store.
func (c *call) Page(key []byte) []byte { return c.row(key).Value }

// SetPage implements collection.Store.
func (c *call) SetPage(key, page []byte) { check(c.rows.Put(key, page, Never, c.Has(Frees))) }

// Create implements collection.Creator.
func (c *call) Create(key []byte) {
	if creator, ok := c.rows.(collection.Creator); ok {
		creator.Create(key)
	}
}

func (c *call) isCollection(value []byte) bool { return c.Rule.Groups() && partition.IsCompound(value) }

func (c *call) typeOf(value []byte) (t collection.Type) {
	if c.isCollection(value) {
		t, _ = collection.Describe(value)
	}
	return t
}

// open returns the collection of a key, which must have one of some types. A key without a value has an empty one of the first type.
func (c *call) open(key []byte, types ...collection.Type) *collection.Collection {
	i := slices.IndexFunc(c.opened, func(o opened) bool { return bytes.Equal(o.Key(), key) })
	if i < 0 {
		i = len(c.opened)
		if value := c.get(key).Value; value == nil {
			c.opened = append(c.opened, opened{c.space.New(key, types[0]), false})
		} else {
			require(c.isCollection(value), ErrWrongType)
			c.opened = append(c.opened, opened{c.space.Open(key, value), true})
		}
	}
	require(slices.Contains(types, c.opened[i].Type), ErrWrongType)
	return c.opened[i].Collection
}

// awaited is open for a command that may wait for the key. Once it waits, a value of another type is as good as none.
func (c *call) awaited(key []byte, t collection.Type) *collection.Collection {
	if c.program.Woken {
		if c.typeOf(c.get(key).Value) != t {
			return c.space.New(key, t)
		}
	}
	return c.open(key, t)
}

func (c *call) existed(col *collection.Collection) bool {
	return slices.Contains(c.opened, opened{col, true})
}

// save writes a collection that has changed. The event is that of Redis' keyspace notifications, or empty.
func (c *call) save(col *collection.Collection, event string) { c.saveUntil(col, event, Keep) }

func (c *call) saveUntil(col *collection.Collection, event string, expiry Expiry) {
	col.Event = event
	if value := col.Save(); value != nil || c.exists(col.Key()) {
		c.put(col.Key(), value, expiry)
	}
	if !c.existed(col) && col.Type != collection.TypeHash && col.Type != collection.TypeSet {
		c.ready(col.Key())
	}
}

// saveIf saves a collection if a number of changes is not 0, and returns that number.
func (c *call) saveIf(changes int, col *collection.Collection, event string) int {
	if changes > 0 {
		c.save(col, event)
	}
	return changes
}

func countIf[T any](all []T, is func(T) bool) (n int) {
	for _, one := range all {
		if is(one) {
			n++
		}
	}
	return n
}

// each returns an array with a reply for each of some values.
func each[T any](all []T, reply func(T) any) []any {
	out := make([]any, len(all))
	for i, one := range all {
		out[i] = reply(one)
	}
	return out
}

// orNull returns a reply if it is known, and else null.
func orNull[T any](reply T, known bool) any {
	if !known {
		return nil
	}
	return reply
}

// requireUpgrade refuses a feature whose data the nodes of the previous release would misread or drop.
func (c *call) requireUpgrade(feature string) {
	if c.Version < topology.VersionRedis8 {
		refuse("ERR %s needs cluster version %d, and the cluster has version %d: finish the upgrade (kvctl cluster status shows what is missing)",
			feature, topology.VersionRedis8, c.Version)
	}
}
