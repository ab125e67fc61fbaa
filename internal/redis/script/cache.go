package script

import (
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/kvasirdb/kvasir/internal/core/fairqueue"
)

const (
	// KeptBytes is how much text of scripts is kept. Each counts textBytes besides its length.
	KeptBytes = 4 << 20
	textBytes = 256
	// compiledBytes is how much memory compiled scripts take. One that was dropped is compiled again.
	compiledBytes = 16 << 20
)

// Cache keeps the scripts of a node by their hashes, and runs them. It is safe for concurrent use.
type Cache struct {
	// BeginTask, unless it is nil, lets a script that computes for long give way to requests. It must be set before the first Run.
	BeginTask func() Task
	running   *fairqueue.Queue[string]
	// compiling lets one script be compiled at a time, since its tree can take many times its length.
	compiling sync.Mutex
	mu        struct {
		sync.Mutex
		// loaded are the texts from SCRIPT LOAD, and evaluated those from EVAL only. The latter are dropped first, so that a program
		// that puts its arguments into the text does not push out the scripts of others.
		loaded, evaluated sizedMap[string]
		compiled          sizedMap[*Script]
		// runs are the scripts and functions under way.
		runs map[*run]struct{}
	}
}

// sizedMap has values by the hashes of scripts, and counts their bytes.
type sizedMap[V any] struct {
	entries map[string]sized[V]
	bytes   int
}

type sized[V any] struct {
	value V
	bytes int
}

func (m *sizedMap[V]) get(hash string) (V, bool) {
	e, ok := m.entries[hash]
	return e.value, ok
}

func (m *sizedMap[V]) put(hash string, value V, bytes int) {
	if m.remove(hash); m.entries == nil {
		m.entries = map[string]sized[V]{}
	}
	m.entries[hash], m.bytes = sized[V]{value, bytes}, m.bytes+bytes
}

func (m *sizedMap[V]) remove(hash string) {
	m.bytes -= m.entries[hash].bytes
	delete(m.entries, hash)
}

// shrink drops any values until so many bytes are left at most.
func (m *sizedMap[V]) shrink(bytes int) {
	for hash := range m.entries {
		if m.bytes <= bytes {
			break
		}
		m.remove(hash)
	}
}

// NewCache returns a cache without scripts.
func NewCache() *Cache {
	c := &Cache{running: fairqueue.New[string](fairqueue.Config{Capacity: mostRunning, Floor: 1, Reserve: mostRunning})}
	c.mu.runs = map[*run]struct{}{}
	return c
}

// Task is a computation that may turn out to be long, as background.Task is.
type Task interface {
	Step(bytes int)
	End()
}

// Compile compiles a script and keeps it on this node, as EVAL does. The text of the error is a reply of Redis.
func (c *Cache) Compile(text []byte) (*Script, error) {
	if len(text) > MaxBytes {
		return nil, fmt.Errorf("ERR the script has %d bytes: the limit is %d KiB", len(text), MaxBytes>>10)
	}
	source := string(text)
	s, err := c.compiled(hashOf(source), source)
	if err == nil {
		c.keep(s.Hash, source, false)
	}
	return s, err
}

func (c *Cache) compiled(hash, text string) (*Script, error) {
	c.mu.Lock()
	s, ok := c.mu.compiled.get(hash)
	c.mu.Unlock()
	if ok {
		return s, nil
	}
	c.compiling.Lock()
	defer c.compiling.Unlock()
	s, err := compile(hash, text)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	bytes := s.program.Bytes + textBytes
	c.mu.compiled.shrink(compiledBytes - bytes)
	c.mu.compiled.put(hash, s, bytes)
	return s, nil
}

func (c *Cache) keep(hash, text string, loaded bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, known := c.mu.loaded.get(hash); known {
		return
	}
	bytes := len(text) + textBytes
	c.mu.evaluated.remove(hash)
	c.mu.evaluated.shrink(KeptBytes - bytes - c.mu.loaded.bytes)
	c.mu.loaded.shrink(KeptBytes - bytes)
	if loaded {
		c.mu.loaded.put(hash, text, bytes)
	} else {
		c.mu.evaluated.put(hash, text, bytes)
	}
}

// Text returns a script that this node keeps, and whether it is from SCRIPT LOAD.
func (c *Cache) Text(hash string) (text string, loaded, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if text, ok = c.mu.loaded.get(hash); ok {
		return text, true, true
	}
	text, ok = c.mu.evaluated.get(hash)
	return text, false, ok
}

// Keep keeps the text of a script, which is compiled when it is first used. loaded says that it is from SCRIPT LOAD.
func (c *Cache) Keep(text string, loaded bool) { c.keep(hashOf(text), text, loaded) }

// Lookup returns the script with a hash in lower case, or nil. The error is that of Compile.
func (c *Cache) Lookup(hash string) (*Script, error) {
	if text, _, ok := c.Text(hash); ok {
		return c.compiled(hash, text)
	}
	return nil, nil
}

// Loaded returns the hashes of the scripts from SCRIPT LOAD.
func (c *Cache) Loaded() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Keys(c.mu.loaded.entries))
}

// Clear drops all scripts.
func (c *Cache) Clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.loaded, c.mu.evaluated, c.mu.compiled = sizedMap[string]{}, sizedMap[string]{}, sizedMap[*Script]{}
}
