package engine

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"

	"github.com/cespare/xxhash/v2"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/redis/glob"
)

// This file has the commands that read all keys.

// OnePartition reports whether a rule puts all keys into one partition. Only then can a script or transaction scan them.
func OnePartition(rule partition.Rule) bool {
	_, one := rule.OfAll(nil)
	return one
}

// scanKeys yields the keys of the program's database that have the prefix of the range, and perhaps others. The start of the range is a
// stored key. At a key of another database, the scan continues with the next range of its own.
func (c *call) scanKeys(r Range, yield func(key, value []byte) bool) {
	db := c.program.Database
	r.Prefix = db.PrefixOf(r.Prefix)
	for {
		var foreign []byte
		seen := 0
		check(c.rows.Scan(r, func(stored, value []byte) bool {
			index, key, ok := db.Split(stored)
			if !ok || index != db.Index() {
				foreign = bytes.Clone(stored)
				return false
			}
			seen++
			c.budget.Step(1)
			return yield(present(key), value) && seen != r.Limit
		}))
		if foreign == nil {
			return
		}
		ranges := db.Ranges() // foreign keys are only found by database 0, whose last range follows all of them
		next := slices.IndexFunc(ranges, func(own database.Range) bool { return bytes.Compare(own.Start, foreign) > 0 })
		r.Start, r.Limit = ranges[next].Start, max(r.Limit-seen, 0)
	}
}

// keys encodes each key when it finds it, so that millions of keys need no more memory than their reply. Their number comes first in the
// reply but is known last, so the buffer begins with room for it.
func keys(c *call) any {
	like, count := c.args[1], 0
	found := writer{b: make([]byte, bulkBytes)}
	c.scanKeys(Range{Prefix: glob.Literal(like)}, func(key, _ []byte) bool {
		if glob.Matches(like, key) {
			found.bytes(key)
			count++
		}
		if !c.Limits.makeRoom(len(found.b)) {
			collection.Fail(Exceeded{Refusal(fmt.Sprintf("the node has no memory for a reply of more than %d MiB of keys: use SCAN, or raise the limit with kvctl config set %s",
				c.Limits.Bytes>>20, topology.KeyMaxCommandBytes))})
		}
		return true
	})
	header := AppendArray(nil, count)
	reply := found.b[bulkBytes-len(header):]
	copy(reply, header)
	return Encoded(reply)
}

func dbsize(c *call) any {
	n := 0
	c.scanKeys(Range{}, func(_, _ []byte) bool { n++; return true })
	return n
}

// RANDOMKEY chooses among sampledKeys keys, and one SCAN looks at up to maxScanned. It ends earlier once it has found maxScanBytes of
// keys, since maxScanned long keys would not fit into a reply.
const (
	sampledKeys  = 1000
	maxScanned   = 10_000
	maxScanBytes = SmallBytes / 2
)

func randomkey(c *call) any {
	var chosen []byte
	n := 0
	c.scanKeys(Range{Limit: sampledKeys}, func(key, _ []byte) bool {
		if n++; rand.IntN(n) == 0 {
			chosen = key
		}
		return true
	})
	return bulk(chosen)
}

func scan(c *call) any {
	cursor, like, count, wanted := cursorIn(c.args[1]), []byte("*"), 10, []byte(nil)
	for w := words(c.args[2:]); len(w) > 0; require(count > 0, ErrSyntax) {
		switch choice(w.next(), "match", "count", "type") {
		case 0:
			like = w.next()
		case 1:
			count = min(integer(w.next()), maxScanned)
		default:
			wanted = present(w.next())
		}
	}
	var found [][]byte
	var last []byte
	size := 0
	c.scanKeys(Range{Prefix: glob.Literal(like), Start: c.position(cursor), Limit: count, Values: wanted != nil && c.Rule.Groups()}, func(key, value []byte) bool {
		if last, count = key, count-1; glob.Matches(like, key) && (wanted == nil || is(wanted, c.typeOf(value).String())) {
			found = append(found, key)
			size += len(key)
		}
		return size < maxScanBytes
	})
	cursor = 0
	if count == 0 || size >= maxScanBytes {
		cursor = c.Cursors.add(bytes.Clone(c.stored(last)))
	}
	return []any{strconv.FormatUint(cursor, 10), found}
}

func cursorIn(text []byte) uint64 {
	cursor, err := strconv.ParseUint(string(text), 10, 64)
	require(err == nil, "ERR invalid cursor")
	return cursor
}

// position returns where a scan continues.
func (c *call) position(cursor uint64) []byte {
	if cursor == 0 {
		return nil
	}
	last := c.Cursors.Find(cursor)
	if last == nil && c.Cursors.Ask != nil {
		last = c.Cursors.Ask(c.ctx, cursor)
	}
	if last == nil {
		c.scanKeys(Range{}, func(key, _ []byte) bool {
			if cursorOf(c.stored(key)) == cursor {
				last = c.stored(key)
			}
			return last == nil && c.maySearch()
		})
	}
	if last == nil {
		return nil
	}
	return append(slices.Clip(last), 0)
}

// maySearch reports whether the search for a forgotten cursor may continue. A large program gives up after half of its time, and its scan
// begins again. Otherwise it would fail at its limit, and so would each retry with that cursor, while the partition waits.
func (c *call) maySearch() bool { return !c.Limits.Large || c.elapsed() < c.Limits.Time/2 }

// cursorOf returns a number above 0 that programs can keep in a float, as some do.
func cursorOf(key []byte) uint64 { return xxhash.Sum64(key)>>11 | 1 }

// maxCursors is how many cursors a node knows.
const maxCursors = 4096

// position is the key at which a scan has stopped, with the latest place of its cursor in the circle.
type position struct {
	key   []byte
	place int
}

// Cursors are the latest ones that a node has given. The zero value is ready to use.
//
// Kvasir scans in the order of keys, so a position is a key, but clients want a number: that is a hash of the last key. If the node that
// gave a cursor has stopped, the key is looked for among all keys. If it was deleted, the scan begins again, and clients get some keys
// twice, as they may from Redis.
type Cursors struct {
	// Ask, unless it is nil, is Find at the other nodes.
	Ask func(ctx context.Context, cursor uint64) []byte

	mu struct {
		sync.Mutex
		keys map[uint64]position
		// given has the cursors in a circle, in which next is the place of the next one.
		given [maxCursors]uint64
		next  int
	}
}

func (cs *Cursors) add(key []byte) uint64 {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cursor := cursorOf(key)
	if cs.mu.keys == nil {
		cs.mu.keys = map[uint64]position{}
	}
	place := cs.mu.next
	if old := cs.mu.given[place]; cs.mu.keys[old].place == place { // otherwise it was given again since
		delete(cs.mu.keys, old)
	}
	cs.mu.given[place], cs.mu.keys[cursor] = cursor, position{key, place}
	cs.mu.next = (place + 1) % maxCursors
	return cursor
}

// Find returns the key after which a scan has stopped, or nil if this node did not give the cursor or has forgotten it.
func (cs *Cursors) Find(cursor uint64) []byte {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return cs.mu.keys[cursor].key
}
