// Package engine has Redis' commands for collections and bits, and those that move values of any type, with the replies and errors of
// Redis 7.0. A command is a function of rows. The package knows neither connections nor the protocol, never waits, and reads no clock.
package engine

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

// Rows are the keys and pages of a namespace at one moment. The writes of a command take effect together.
type Rows interface {
	// Get returns nil if there is no value. The expiry is a time, or Never.
	Get(key []byte) (value []byte, _ Expiry, _ error)
	// Put keeps the value, and deletes the key if that is nil.
	Put(key, value []byte, expiry Expiry) error
	// Ready says that commands which are blocked on a key may now succeed.
	Ready(key []byte)
}

// Expiry is a time in milliseconds since 1970, or one of the constants.
type Expiry int64

// Default is the time to live of the namespace. So is Keep, for a key that has no value.
const (
	Never Expiry = -iota
	Default
	Keep
)

// Env is what a command runs in.
type Env struct {
	Rows Rows
	// Rule is that of the namespace. Unless it groups keys, all values are strings.
	Rule          partition.Rule
	NowMillis     int64
	MaxValueBytes int
	// Steps is as in collection.Space.
	Steps *int
	// Three is set for RESP3, in which some replies have another shape.
	Three bool
	// Scripted is set within a script, and Woken for a command that was Blocked before.
	Scripted, Woken bool
}

// A reply is nil, a bool for 0 or 1, an int, an int64, a float64, a string, []byte, [][]byte, []any, or one of these types.
type (
	// Status is a simple string.
	Status string
	// Error begins with a word such as ERR. The command has written nothing.
	Error string
	// Map has names and values in turn.
	Map []any
	// Set has members in any order.
	Set [][]byte
	// NullArray says that there is no list.
	NullArray struct{}
	// Blocked is the reply of a command that wants to wait for its keys.
	Blocked struct {
		// TimeoutMillis is 0 for no limit.
		TimeoutMillis int64
		// Args is the command to run from now on, unless it is nil.
		Args [][]byte
		// Instead is the reply where nothing may wait.
		Instead any
	}
)

// Error implements error.
func (e Error) Error() string { return string(e) }

const ok = Status("OK")

// Errors that clients know by their first word, and some people by heart.
const (
	ErrWrongType    = "WRONGTYPE Operation against a key holding the wrong kind of value"
	ErrSyntax       = "ERR syntax error"
	ErrNotAnInteger = "ERR value is not an integer or out of range"
	ErrNotAFloat    = "ERR value is not a valid float"
	ErrOverflow     = "ERR increment or decrement would overflow"
	errNoKey        = "ERR no such key"
)

// Run runs the command, and returns its reply. After an error, nothing that it has written may count.
// REQUIRES: the arguments fit the arity.
func (cmd *Command) Run(env Env, args [][]byte) (any, error) {
	c := &call{Env: env, name: cmd.Name, args: args}
	c.space = collection.Space{Store: c, Rule: env.Rule, Steps: env.Steps}
	reply, err := c.run(cmd)
	if refusal, is := err.(Error); is {
		return refusal, nil
	}
	return reply, err
}

// call is a command that runs.
type call struct {
	Env
	name  string
	args  [][]byte
	space collection.Space
	// opened has one collection for each key, also if the command names that twice.
	opened []opened
}

type opened struct {
	*collection.Collection
	existed bool
}

func (c *call) run(cmd *Command) (reply any, err error) {
	defer collection.Catch(&err)
	if cmd.Effect == Adds {
		for _, arg := range c.args[2:] {
			c.checkSize(len(arg))
		}
	}
	return cmd.run(c), nil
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
		refuse("ERR wrong number of arguments for '%s' command", c.name)
	}
}

func (c *call) checkSize(size int) {
	if size > c.MaxValueBytes {
		refuse("ERR string exceeds maximum allowed size of %d bytes (kvctl config show max_value_bytes)", c.MaxValueBytes)
	}
}

func (c *call) get(key []byte) ([]byte, Expiry) {
	value, expiry, err := c.Rows.Get(key)
	if err != nil {
		collection.Fail(err)
	}
	return value, expiry
}

func (c *call) put(key, value []byte, expiry Expiry) {
	if err := c.Rows.Put(key, value, expiry); err != nil {
		collection.Fail(err)
	}
}

func (c *call) exists(key []byte) bool {
	value, _ := c.get(key)
	return value != nil
}

// Page implements collection.Store.
func (c *call) Page(key []byte) []byte {
	page, _ := c.get(key)
	return page
}

// SetPage implements collection.Store.
func (c *call) SetPage(key, page []byte) { c.put(key, page, Never) }

func (c *call) isCollection(value []byte) bool { return c.Rule.Groups() && partition.IsCompound(value) }

// open returns the collection of a key, which must have one of some types. A key without a value has an empty one of the first type.
func (c *call) open(key []byte, types ...collection.Type) *collection.Collection {
	i := slices.IndexFunc(c.opened, func(o opened) bool { return bytes.Equal(o.Key(), key) })
	if i < 0 {
		i = len(c.opened)
		if value, _ := c.get(key); value == nil {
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
	if c.Woken {
		value, _ := c.get(key)
		if has, _ := collection.Describe(value); has != t {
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
		c.Rows.Ready(col.Key())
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
