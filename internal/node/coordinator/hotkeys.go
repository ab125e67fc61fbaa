package coordinator

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"
)

// One request in hotSample is counted, in windows of hotWindow, for at most hotCounters keys. Only the
// first hotKeyBytes of a key are kept.
const (
	hotSample   = 16
	hotWindow   = 10 * time.Second
	hotCounters = 256
	hotKeyBytes = 256
	// hotLeast is how often a key must have been counted to be listed.
	hotLeast = 8
)

// hotKeys finds the most requested keys in bounded space, by the algorithm Space-Saving (A. Metwally, D.
// Agrawal, A. El Abbadi, "Efficient computation of frequent and top-k elements in data streams", ICDT
// 2005). A new key replaces the rarest one and inherits its count. The inherited part is left out when
// keys are listed. So the rates are lower bounds, and uniform traffic has no hot keys.
type hotKeys struct {
	mu                sync.Mutex
	current, previous hotWindowCounts
}

type hotWindowCounts struct {
	began time.Time
	took  time.Duration // once it is over
	drawn int
	keys  []hotCount
	index map[hotID]int
}

type hotID struct {
	namespace uint32
	hash      uint64
}

type hotCount struct {
	id   hotID
	key  []byte
	size int
	// inherited is the count of the key that this one replaced.
	reads, writes, inherited int
}

func (c hotCount) total() int { return c.reads + c.writes + c.inherited }

// HotKey is a key that gets many requests.
type HotKey struct {
	Namespace uint32
	// Key has at most the first 256 bytes of the key. Bytes is the length of the whole key.
	Key   []byte
	Bytes int
	// ReadsPerSecond and WritesPerSecond are lower bounds.
	ReadsPerSecond, WritesPerSecond float64
}

func (h *hotKeys) draw(namespace uint32, key []byte, write bool, now time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.rotate(now)
	w := &h.current
	w.drawn++
	id := hotID{namespace, xxhash.Sum64(key)}
	i, ok := w.index[id]
	if !ok {
		i = w.place()
		old := w.keys[i]
		delete(w.index, old.id)
		w.keys[i] = hotCount{id: id, key: slices.Clone(key[:min(len(key), hotKeyBytes)]), size: len(key), inherited: old.total()}
		w.index[id] = i
	}
	if write {
		w.keys[i].writes++
	} else {
		w.keys[i].reads++
	}
}

// place returns the index of the counter for a new key.
func (w *hotWindowCounts) place() int {
	if len(w.keys) < hotCounters {
		w.keys = append(w.keys, hotCount{})
		return len(w.keys) - 1
	}
	rarest := 0
	for i := range w.keys {
		if w.keys[i].total() < w.keys[rarest].total() {
			rarest = i
		}
	}
	return rarest
}

// rotate begins a new window when the present one is over.
// REQUIRES: h.mu is held.
func (h *hotKeys) rotate(now time.Time) {
	age := now.Sub(h.current.began)
	if age < hotWindow {
		return
	}
	h.previous = h.current
	h.previous.took = age
	if age >= 2*hotWindow {
		h.previous = hotWindowCounts{} // of long ago
	}
	h.current = hotWindowCounts{began: now, index: map[hotID]int{}}
}

// top returns the most requested keys, how many requests a second there were for all keys, and the length
// of the window in which they were counted: the last complete one, or the current one if it is the first.
func (h *hotKeys) top(limit int, now time.Time) (keys []HotKey, perSecond float64, window time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	// Only requests begin a new window. Each status asks, and would otherwise hide the first requests after a pause behind an empty window.
	w, took := &h.previous, h.previous.took
	switch age := now.Sub(h.current.began); {
	case age >= 2*hotWindow:
		w, took = &hotWindowCounts{}, time.Second
	case age >= hotWindow || took == 0:
		w, took = &h.current, max(age, time.Second)
	}
	rate := func(drawn int) float64 { return float64(drawn) * hotSample / took.Seconds() }
	counts := slices.DeleteFunc(slices.Clone(w.keys), func(c hotCount) bool { return c.reads+c.writes < hotLeast })
	slices.SortFunc(counts, func(a, b hotCount) int { return cmp.Compare(b.reads+b.writes, a.reads+a.writes) })
	for _, c := range counts[:min(limit, len(counts))] {
		keys = append(keys, HotKey{Namespace: c.id.namespace, Key: c.key, Bytes: c.size, ReadsPerSecond: rate(c.reads), WritesPerSecond: rate(c.writes)})
	}
	return keys, rate(w.drawn), took
}

// HotKeys returns the most requested keys of those that this node coordinates, by a sample; how many
// requests a second there were for all keys; and the length of the window in which they were counted.
func (c *Coordinator) HotKeys(limit int) (keys []HotKey, perSecond float64, window time.Duration) {
	return c.hot.top(limit, time.Now())
}

// hottest returns the share of requests that are for the most requested key.
func (h *hotKeys) hottest() float64 {
	keys, perSecond, _ := h.top(1, time.Now())
	if len(keys) == 0 || perSecond == 0 {
		return 0
	}
	return (keys[0].ReadsPerSecond + keys[0].WritesPerSecond) / perSecond
}
