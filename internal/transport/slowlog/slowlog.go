// Package slowlog keeps the latest slow and aborted requests of a node in memory, with who made them and where their time went. It keeps no
// values and no arguments, and only the beginning of a key. It does not decide who may see an entry.
package slowlog

import (
	"bytes"
	"slices"
	"sync"
	"time"
)

const (
	// maxEntries is the size of the log.
	maxEntries = 1024
	// maxPerSecond is how many entries a namespace adds for each main cause. The requests that wait behind a slow script must not push
	// the script out, nor one namespace the others.
	maxPerSecond = 10
	// KeyBytes is how much of a key is kept.
	KeyBytes = 64
)

// Entry is a request that was slow, or was aborted.
type Entry struct {
	// ID rises with each entry of a log.
	ID    uint64
	Ended time.Time
	Took  time.Duration
	Times
	Namespace uint32
	// Command is an operation, such as put, or a command of Redis, and Script the hash of the script that it runs.
	Command, Script string
	// Key is the beginning of the first of Keys keys, which has FullKeyBytes.
	Key                []byte
	FullKeyBytes, Keys int
	User, Address      string
	// Client is the name that a client of Redis has given itself.
	Client string
	// Bytes is the size of the request and its reply.
	Bytes int
	// Failure is the reason of its error, or "". Aborted says that it was ended at a limit or at its deadline.
	Failure string
	Aborted bool
}

// Log is safe for concurrent use.
type Log struct {
	noted func(*Entry)
	mu    struct {
		sync.Mutex
		entries []Entry // the oldest first
		lastID  uint64
		// added counts the entries of the second that began at since.
		added map[source]int
		since time.Time
	}
}

type source struct {
	namespace uint32
	cause     Cause
	aborted   bool
}

// New returns an empty log. noted is called for each entry, also for those that are left out.
func New(noted func(*Entry)) *Log {
	l := &Log{noted: noted}
	l.mu.added = map[source]int{}
	return l
}

// Add adds an entry with its whole key, which it does not keep.
func (l *Log) Add(e Entry) {
	l.noted(&e)
	l.mu.Lock()
	defer l.mu.Unlock()
	m, from := &l.mu, source{e.Namespace, e.Main(e.Took), e.Aborted}
	if e.Ended.Sub(m.since) >= time.Second {
		m.since = e.Ended
		clear(m.added)
	}
	if m.added[from]++; m.added[from] > maxPerSecond {
		return
	}
	if len(m.entries) == maxEntries {
		l.makeRoom()
	}
	e.ID, e.FullKeyBytes, e.Key = m.lastID, len(e.Key), bytes.Clone(e.Key[:min(len(e.Key), KeyBytes)])
	m.entries, m.lastID = append(m.entries, e), m.lastID+1
}

// makeRoom drops the oldest entry of the namespace that has most.
// REQUIRES: l.mu is held.
func (l *Log) makeRoom() {
	counts, most := map[uint32]int{}, uint32(0)
	for i := range l.mu.entries {
		id := l.mu.entries[i].Namespace
		if counts[id]++; counts[id] > counts[most] {
			most = id
		}
	}
	i := slices.IndexFunc(l.mu.entries, func(e Entry) bool { return e.Namespace == most })
	l.mu.entries = slices.Delete(l.mu.entries, i, i+1)
}

// Entries returns all entries, the newest first.
func (l *Log) Entries() []Entry {
	l.mu.Lock()
	defer l.mu.Unlock()
	entries := slices.Clone(l.mu.entries)
	slices.Reverse(entries)
	return entries
}

// Reset drops the entries of a namespace.
func (l *Log) Reset(namespace uint32) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.entries = slices.DeleteFunc(l.mu.entries, func(e Entry) bool { return e.Namespace == namespace })
}
