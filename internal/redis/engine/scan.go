package engine

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/redis/glob"
)

// This file has the commands that list keys.

// scanKeys yields the keys of the call's database that have the prefix of the range, and perhaps others. The start of the range is a
// stored key. At a key of another database, the scan continues with the next range of its own.
func (c *call) scanKeys(r Range, yield func(key, value []byte) bool) {
	db := c.space.Database
	r.Prefix = db.PrefixOf(r.Prefix)
	var foreign []byte
	isOwn := func(stored []byte) (key []byte, own bool) {
		index, key, ok := db.Split(stored)
		if !ok || index != db.Index() {
			foreign = bytes.Clone(stored)
		}
		return key, foreign == nil
	}
	if interrupted := r.Interrupted; interrupted != nil {
		r.Interrupted = func(last []byte) {
			if _, own := isOwn(last); own {
				interrupted(last)
			}
		}
	}
	for {
		foreign = nil
		seen := 0
		check(c.rows.Scan(r, func(stored, value []byte) bool {
			key, own := isOwn(stored)
			if !own {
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

// One SCAN looks at up to maxScanned keys. It ends earlier once it has found maxScanBytes of keys, since maxScanned long keys would not
// fit into a reply.
const (
	maxScanned   = 10_000
	maxScanBytes = SmallBytes / 2
)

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
	var last, stoppedAt []byte
	size := 0
	step := Range{Prefix: glob.Literal(like), Start: c.position(cursor), Limit: count, Values: wanted != nil && c.Rule.Groups()}
	step.Interrupted = func(stored []byte) { stoppedAt = stored }
	c.scanKeys(step, func(key, value []byte) bool {
		if last, count = key, count-1; glob.Matches(like, key) && (wanted == nil || is(wanted, c.typeOf(value).String())) {
			found = append(found, key)
			size += len(key)
		}
		return size < maxScanBytes
	})
	if count == 0 || size >= maxScanBytes {
		stoppedAt = c.stored(last)
	}
	next := uint64(0)
	if stoppedAt != nil {
		next = c.Cursors.give(bytes.Clone(stoppedAt), cursor)
	}
	return []any{strconv.FormatUint(next, 10), found}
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
		return nil
	}
	return append(slices.Clip(last), 0)
}
