// Package tracking knows which clients may have which keys in their caches, for CLIENT TRACKING. Its caller tells it of changes, and sends
// the invalidations. Where memory runs out, it invalidates more than has changed, and never less.
package tracking

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/kvasirdb/kvasir/internal/redis/database"
)

const (
	// maxBytes bounds the table, and maxMailboxBytes a mailbox. A key counts entryBytes besides its length.
	maxBytes        = 64 << 20
	maxMailboxBytes = 1 << 20
	entryBytes      = 160
)

// Mailbox has the invalidations for a connection. It is safe for concurrent use.
type Mailbox struct {
	ready chan struct{}
	mu    sync.Mutex
	keys  [][]byte
	bytes int
}

// NewMailbox returns an empty one.
func NewMailbox() *Mailbox { return &Mailbox{ready: make(chan struct{}, 1)} }

// Ready returns a channel that has a value when invalidations may wait.
func (m *Mailbox) Ready() <-chan struct{} { return m.ready }

// Add invalidates a key, as the client names it.
func (m *Mailbox) Add(key string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.keys, m.bytes = append(m.keys, []byte(key)), m.bytes+len(key)+entryBytes/4; m.bytes > maxMailboxBytes {
		m.keys = nil
	}
	m.signal()
}

// addAll invalidates all keys.
func (m *Mailbox) addAll() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.keys, m.bytes = nil, maxMailboxBytes+1
	m.signal()
}

func (m *Mailbox) signal() {
	select {
	case m.ready <- struct{}{}:
	default:
	}
}

// Take returns the keys to invalidate, or that all have to be.
func (m *Mailbox) Take() (keys [][]byte, all bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	keys, all = m.keys, m.bytes > maxMailboxBytes
	m.keys, m.bytes = nil, 0
	return keys, all
}

// Table has the clients of a node. The zero value is ready to use.
type Table struct {
	mu      sync.Mutex
	readers map[entry]map[*Client]struct{}
	// broadcasts are the clients with prefixes.
	broadcasts map[*Client]struct{}
	bytes      int
	clients    atomic.Int64
}

type entry struct {
	namespace uint32
	stored    string
}

// Client is a cache.
type Client struct {
	table *Table
	to    *Mailbox
	// read has the keys by which the client has named the entries.
	read map[entry]string
	// prefixes are those of the keys in namespace of which it hears without having read them.
	namespace uint32
	prefixes  []string
}

// Join adds a client, which must Leave.
func (t *Table) Join(to *Mailbox) *Client {
	t.clients.Add(1)
	return &Client{table: t, to: to, read: map[entry]string{}}
}

// Clients returns how many there are.
func (t *Table) Clients() int { return int(t.clients.Load()) }

// Leave forgets the client.
func (c *Client) Leave() {
	t := c.table
	t.mu.Lock()
	defer t.mu.Unlock()
	for e := range c.read {
		c.forget(e)
	}
	delete(t.broadcasts, c)
	t.clients.Add(-1)
}

func (c *Client) forget(e entry) {
	t := c.table
	delete(c.read, e)
	if delete(t.readers[e], c); len(t.readers[e]) == 0 {
		delete(t.readers, e)
	}
	t.bytes -= len(e.stored) + entryBytes
}

// Broadcast has the client hear of all keys with some prefixes, in any database of a namespace.
func (c *Client) Broadcast(namespace uint32, prefixes []string) {
	t := c.table
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.broadcasts == nil {
		t.broadcasts = map[*Client]struct{}{}
	}
	c.namespace, c.prefixes, t.broadcasts[c] = namespace, prefixes, struct{}{}
}

// Reads has the client hear of the next change of a key. It must be called before the key is read.
func (c *Client) Reads(namespace uint32, db database.Number, key []byte) {
	t, e := c.table, entry{namespace, string(db.Stored(key))}
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, known := c.read[e]; known {
		return
	}
	for other := range t.readers { // one at random
		if t.bytes < maxBytes {
			break
		}
		t.invalidate(other, nil)
	}
	if t.readers == nil {
		t.readers = map[entry]map[*Client]struct{}{}
	}
	if t.readers[e] == nil {
		t.readers[e] = map[*Client]struct{}{}
	}
	t.readers[e][c] = struct{}{}
	c.read[e] = e.stored[len(e.stored)-len(key):] // the key is the end of the stored one, and so takes no memory
	t.bytes += len(e.stored) + entryBytes
}

func (t *Table) invalidate(e entry, except *Client) {
	for c := range t.readers[e] {
		if c != except {
			c.to.Add(c.read[e])
		}
		c.forget(e)
	}
}

// Written tells the readers of a key of a write at this node, sooner than Changed will. One of them may have asked not to be told.
func (t *Table) Written(namespace uint32, stored []byte, except *Client) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.invalidate(entry{namespace, string(stored)}, except)
}

// Changed tells all clients of a change of a stored key, which they know as key.
func (t *Table) Changed(namespace uint32, stored, key []byte) {
	if t.Clients() == 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.invalidate(entry{namespace, string(stored)}, nil)
	for c := range t.broadcasts {
		if c.namespace == namespace && slices.ContainsFunc(c.prefixes, func(prefix string) bool { return strings.HasPrefix(string(key), prefix) }) {
			c.to.Add(string(key))
		}
	}
}

// AnyChanged tells all clients of a namespace that any of its keys may have changed.
func (t *Table) AnyChanged(namespace uint32) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for e := range t.readers {
		if e.namespace == namespace {
			t.invalidate(e, nil)
		}
	}
	for c := range t.broadcasts {
		if c.namespace == namespace {
			c.to.addAll()
		}
	}
}
