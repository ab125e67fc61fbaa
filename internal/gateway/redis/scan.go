package redis

import (
	"bytes"
	"strconv"
	"strings"
	"sync"

	"github.com/cespare/xxhash/v2"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/redis/glob"
)

// scan returns some keys, and a cursor for the next ones. Kvasir scans in the order of keys, so a position is a key, and
// clients want a number: it is a hash of the last key. Every node knows the keys of its latest cursors, and asks the others for
// those of theirs. If the node that gave a cursor has stopped, it is looked for among the keys. If that key was deleted, the scan
// begins again: clients get some keys twice, as they may from Redis.
func scan(c *call) {
	cursor, err := strconv.ParseUint(string(c.args[1]), 10, 64)
	if err != nil {
		c.refuse("ERR invalid cursor")
		return
	}
	like, count, wanted := []byte("*"), int64(10), []byte(nil)
	for rest := c.args[2:]; len(rest) > 0; rest = rest[2:] {
		if len(rest) < 2 {
			c.refuse(errSyntax)
			return
		}
		switch strings.ToLower(string(rest[0])) {
		case "match":
			like = rest[1]
		case "count":
			ok := false
			if count, ok = engine.Integer(rest[1]); !ok {
				c.refuse(errNotAnInteger)
				return
			}
			if count < 1 {
				c.refuse(errSyntax)
				return
			}
		case "type":
			wanted = rest[1]
		default:
			c.refuse(errSyntax)
			return
		}
	}
	var start []byte
	if cursor != 0 {
		if start, err = c.position(cursor); err != nil {
			c.fail(err)
			return
		}
	}
	var found [][]byte
	var last []byte
	keys := client.Range{Prefix: glob.Literal(like), Start: start, Limit: int(min(count, maxScanned)), KeysOnly: wanted == nil || !c.hasCollections()}
	more, err := c.scanRecords(keys, func(rec client.Record) bool {
		if last = bytes.Clone(rec.Key); glob.Matches(like, last) && (wanted == nil || strings.EqualFold(string(wanted), c.typeOf(rec.Value).String())) {
			found = append(found, last)
		}
		return true
	})
	if err != nil {
		c.fail(err)
		return
	}
	next := uint64(0)
	if more {
		next = c.cursors.add(last)
	}
	c.array(2)
	c.text(strconv.FormatUint(next, 10))
	c.array(len(found))
	for _, key := range found {
		c.bytes(key)
	}
}

// maxScanned bounds the keys that one SCAN looks at.
const maxScanned = 10_000

// position returns where a scan continues.
func (c *call) position(cursor uint64) (start []byte, _ error) {
	last := c.cursors.find(cursor)
	if last == nil && c.cfg.Ask != nil {
		last = c.cfg.Ask(c.ctx, cursor)
	}
	if last == nil {
		if _, err := c.scanKeys(nil, nil, 0, func(key []byte) bool {
			if cursorOf(key) == cursor {
				last = key
			}
			return last == nil
		}); err != nil {
			return nil, err
		}
	}
	if last == nil {
		return nil, nil
	}
	return append(last[:len(last):len(last)], 0), nil
}

// Cursor returns the key after which this server has stopped a scan, or nil if it did not give the cursor or has forgotten it.
func (s *Server) Cursor(cursor uint64) []byte { return s.cursors.find(cursor) }

// cursorOf returns a number above 0 that programs can keep in a float, as some do.
func cursorOf(key []byte) uint64 { return xxhash.Sum64(key)>>11 | 1 }

// maxCursors is how many cursors a node knows.
const maxCursors = 4096

// position is the key at which a scan has stopped, with the latest place of its cursor in the circle.
type position struct {
	key   []byte
	place int
}

// cursors are the latest ones that a server has given.
type cursors struct {
	mu struct {
		sync.Mutex
		keys map[uint64]position
		// given has the cursors in a circle, in which next is the place of the next one.
		given [maxCursors]uint64
		next  int
	}
}

func (cs *cursors) add(key []byte) uint64 {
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

func (cs *cursors) find(cursor uint64) []byte {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return cs.mu.keys[cursor].key
}
