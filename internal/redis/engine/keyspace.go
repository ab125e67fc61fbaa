package engine

import (
	"encoding/binary"
	"math/rand/v2"

	"github.com/kvasirdb/kvasir/internal/core/census"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/varint"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
	"github.com/kvasirdb/kvasir/internal/redis/database"
)

// This file has the commands that are about a whole database, and take constant time where the rows are a Keyspace.

// Keyspace is what a namespace that is one partition, or has shards, offers besides Rows. Each method may decline, and a scan then does its job.
type Keyspace interface {
	// Count returns tallies that add up to those of all keys. Each has a stored key that says to which database it belongs.
	Count() (_ []census.SectionTally, known bool, _ error)
	// Sample returns a random key from the ranges of a database, or nil.
	Sample([]partition.KeyRange) ([]byte, error)
	// Clear deletes the keys in the ranges of some databases. The program must write nothing afterwards.
	Clear([]partition.KeyRange) (cleared bool, _ error)
}

// KeyCounts has the tally of each database.
type KeyCounts [database.Count]census.Tally

// countKeys returns nil if the keys would have to be scanned.
func (x *execution) countKeys() (*KeyCounts, error) {
	if x.Keyspace == nil {
		return nil, nil
	}
	tallies, known, err := x.Keyspace.Count()
	if err != nil || !known {
		return nil, err
	}
	counts := &KeyCounts{}
	for _, t := range tallies {
		if index, _, ok := database.Split(t.Start); ok {
			counts[index].Add(1, t.Tally)
		}
	}
	return counts, nil
}

// replyWithCounts runs a program with Counts.
func (x *execution) replyWithCounts() error {
	counts, err := x.countKeys()
	if err != nil {
		return err
	}
	if counts == nil {
		return ErrDeclined
	}
	for _, t := range counts {
		for _, n := range [...]int64{t.Keys, t.Expiring, t.ExpirySum} {
			x.result.Reply = binary.AppendUvarint(x.result.Reply, uint64(n))
		}
	}
	return nil
}

// replyWithSample runs a program with Samples.
func (x *execution) replyWithSample() error {
	stored, err := x.Keyspace.Sample(x.program.Database.KeyRanges())
	if stored != nil {
		_, key, _ := x.program.Database.Split(stored)
		x.result.Reply = AppendReply(nil, bulk(present(key)), x.program.RESP3)
	}
	return err
}

// KeyCounts returns what a program with Counts has found.
func (r *Result) KeyCounts() *KeyCounts {
	counts, in := &KeyCounts{}, varint.Reader{Rest: r.Reply}
	for i := range counts {
		counts[i] = census.Tally{Keys: int64(in.Number()), Expiring: int64(in.Number()), ExpirySum: int64(in.Number())}
	}
	return counts
}

// isAlone reports whether the command is the whole program.
func (c *call) isAlone() bool { return !c.scripted && !c.program.Multi && len(c.program.Commands) == 1 }

// declineScan ends a command that would hold up a partition with a scan, although the caller can run it elsewhere.
func (c *call) declineScan() {
	if c.isAlone() && c.Keyspace != nil {
		collection.Fail(ErrDeclined)
	}
}

func dbsize(c *call) any {
	counts, err := c.countKeys()
	check(err)
	if counts != nil {
		return counts[c.program.Database.Index()].Keys
	}
	c.declineScan()
	n := 0
	c.scanKeys(Range{}, func(_, _ []byte) bool { n++; return true })
	return n
}

// sampledKeys is how many keys RANDOMKEY chooses from if it has to scan.
const sampledKeys = 1000

func randomkey(c *call) any {
	if c.Keyspace != nil {
		stored, err := c.Keyspace.Sample(c.program.Database.KeyRanges())
		check(err)
		if stored != nil {
			_, key, _ := c.program.Database.Split(stored)
			return bulk(present(key))
		}
	}
	counts, err := c.countKeys()
	check(err)
	if counts != nil && counts[c.program.Database.Index()].Keys == 0 {
		return nil
	}
	c.declineScan()
	var chosen []byte
	n := 0
	c.scanKeys(Range{Limit: sampledKeys}, func(key, _ []byte) bool {
		n++
		if rand.IntN(n) == 0 {
			chosen = key
		}
		return true
	})
	return bulk(chosen)
}

// IsFlushMode reports whether a word is ASYNC or SYNC, which make no difference here.
func IsFlushMode(word []byte) bool { return is(word, "async") || is(word, "sync") }

// HasFlushSyntax reports whether the arguments are those of a FLUSHDB or FLUSHALL.
func HasFlushSyntax(args [][]byte) bool {
	return len(args) == 1 || (len(args) == 2 && IsFlushMode(args[1]))
}

// maxFlushedKeys is how many keys a flush deletes one by one. Watches see those deletions, but need a new list after range tombstones. Tests
// that flush a small database again and again would otherwise keep the watches of all databases listing.
var maxFlushedKeys = metamorphic.Limit("engine.maxFlushedKeys", 256, 1)

// flush serves FLUSHDB and FLUSHALL in a namespace that is one partition or has shards.
func flush(c *call) any {
	require(HasFlushSyntax(c.args), ErrSyntax)
	databases := []database.Number{c.program.Database}
	if c.Name == "flushall" {
		databases = database.All()
		c.deleteCheckpoints()
	}
	if c.Keyspace != nil && c.isAlone() && !c.hasFewKeys(databases) {
		var ranges []partition.KeyRange
		for _, db := range databases {
			ranges = append(ranges, db.KeyRanges()...)
		}
		cleared, err := c.Keyspace.Clear(ranges)
		check(err)
		if cleared {
			return OK
		}
	}
	for _, db := range databases {
		for _, key := range c.keysOf(db) {
			c.in(db).put(key, nil, Never)
		}
	}
	return OK
}

// hasFewKeys reports whether some databases have at most maxFlushedKeys, and few tombstones.
func (c *call) hasFewKeys(databases []database.Number) bool {
	found, isInterrupted := 0, false
	some := Range{Limit: maxFlushedKeys + 1, Interrupted: func([]byte) { isInterrupted = true }}
	count := func(_, _ []byte) bool { found++; return found <= maxFlushedKeys }
	if len(databases) == 1 {
		c.scanKeys(some, count)
	} else {
		check(c.rows.Scan(some, count))
	}
	return !isInterrupted && found <= maxFlushedKeys
}

// keysOf returns all keys of a database.
func (c *call) keysOf(db database.Number) (keys [][]byte) {
	c.in(db).scanKeys(Range{}, func(key, _ []byte) bool {
		c.budget.Hold(len(key))
		keys = append(keys, key)
		return true
	})
	return keys
}

// deleteCheckpoints makes a follower begin again: the namespace no longer has what the follower has copied.
func (c *call) deleteCheckpoints() {
	var keys [][]byte
	check(c.rows.Scan(Range{Prefix: []byte(database.Checkpoint)}, func(key, _ []byte) bool {
		if !database.IsOfFunctions(key) {
			keys = append(keys, key)
		}
		return true
	}))
	for _, key := range keys {
		check(c.rows.Put(key, nil, Never, true))
	}
}
