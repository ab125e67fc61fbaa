package engine

import (
	"container/list"
	"context"
	"sync"

	"github.com/cespare/xxhash/v2"
)

// cursorOf returns a number above 0 that programs can keep in a float, as some do.
func cursorOf(key []byte) uint64 { return xxhash.Sum64(key)>>11 | 1 }

const (
	// maxCursorBytes bounds the memory of the cursors that a node knows. Each takes cursorBytes besides its key.
	maxCursorBytes = 4 << 20
	cursorBytes    = 128
)

// Cursors are those of SCAN that a node knows. The zero value is ready to use.
//
// Kvasir scans in the order of keys, so a position is a key, but clients want a number: that is a hash of the last key. The node that gives
// a cursor sends copies to others, so that a scan survives its failure. If no node knows a cursor, the scan begins again, and clients get
// some keys twice, as they may from Redis. A search for the key would read all keys before it.
type Cursors struct {
	// Ask, unless it is nil, is Find at the other nodes. Share, unless it is nil, has some of them call Keep, and does not wait.
	Ask   func(ctx context.Context, cursor uint64) []byte
	Share func(cursor uint64, key []byte, previous uint64)

	mu struct {
		sync.Mutex
		byCursor map[uint64]*position
		// spent has the positions from which a scan has continued, and waiting the others, each with the oldest one in front. Spent ones are
		// forgotten first. Otherwise a quick scan would displace the cursor of a slow one, which would never end.
		spent, waiting list.List
		bytes          int
	}
}

// position is the key at which a scan has stopped.
type position struct {
	cursor  uint64
	key     []byte
	in      *list.List
	element *list.Element
}

// moveTo puts a position at the end of a list.
func (p *position) moveTo(to *list.List) {
	if p.in != nil {
		p.in.Remove(p.element)
	}
	p.in, p.element = to, to.PushBack(p)
}

// give returns the cursor for a key, which it keeps. previous is the cursor from which the scan has come there.
func (cs *Cursors) give(key []byte, previous uint64) uint64 {
	cursor := cursorOf(key)
	cs.Keep(cursor, key, previous)
	if cs.Share != nil {
		cs.Share(cursor, key, previous)
	}
	return cursor
}

// Keep keeps the key of a cursor.
func (cs *Cursors) Keep(cursor uint64, key []byte, previous uint64) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if cs.mu.byCursor == nil {
		cs.mu.byCursor = map[uint64]*position{}
	}
	if p := cs.mu.byCursor[previous]; p != nil {
		p.moveTo(&cs.mu.spent)
	}
	if cs.mu.byCursor[cursor] == nil {
		cs.mu.byCursor[cursor] = &position{cursor: cursor, key: key}
		cs.mu.bytes += cursorBytes + len(key)
	}
	cs.mu.byCursor[cursor].moveTo(&cs.mu.waiting)
	for cs.mu.bytes > maxCursorBytes {
		from := &cs.mu.spent
		if from.Len() < cs.mu.waiting.Len()/8+1 { // a client may repeat a step whose reply it has lost
			from = &cs.mu.waiting
		}
		oldest := from.Remove(from.Front()).(*position)
		delete(cs.mu.byCursor, oldest.cursor)
		cs.mu.bytes -= cursorBytes + len(oldest.key)
	}
}

// Find returns the key after which a scan has stopped, or nil if this node does not know the cursor.
func (cs *Cursors) Find(cursor uint64) []byte {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if p := cs.mu.byCursor[cursor]; p != nil {
		return p.key
	}
	return nil
}
