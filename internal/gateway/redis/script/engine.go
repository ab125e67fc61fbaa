package script

import (
	"fmt"
	"iter"
	"sync"

	"google.golang.org/grpc"

	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const (
	// keptBytes is how much text of scripts is kept. Each counts textBytes besides its length.
	keptBytes = 4 << 20
	textBytes = 256
	// compiledBytes is how much memory compiled scripts take. One that was dropped is compiled again.
	compiledBytes = 16 << 20
)

// Config is the configuration of an engine. All fields are required.
type Config struct {
	// Cluster is the ID of the cluster.
	Cluster string
	// Peers yields the other nodes that answer at the moment, by their incarnations.
	Peers iter.Seq2[uint64, grpc.ClientConnInterface]
}

// Engine keeps the scripts of a node by their hashes, and runs them. It is safe for concurrent use.
type Engine struct {
	adminv1.UnimplementedScriptServiceServer
	cfg     Config
	running chan struct{}
	// compiling lets one script be compiled at a time, since its tree can take many times its length.
	compiling sync.Mutex
	mu        struct {
		sync.Mutex
		// loaded are the texts from SCRIPT LOAD, and evaluated those from EVAL only. The latter are dropped first, so that a program
		// that puts its arguments into the text does not push out the scripts of others.
		loaded, evaluated cache[string]
		compiled          cache[*Script]
	}
}

// cache has values by the hashes of scripts, and counts their bytes.
type cache[V any] struct {
	entries map[string]sized[V]
	bytes   int
}

type sized[V any] struct {
	value V
	bytes int
}

func (c *cache[V]) get(hash string) (V, bool) {
	e, ok := c.entries[hash]
	return e.value, ok
}

func (c *cache[V]) put(hash string, value V, bytes int) {
	if c.remove(hash); c.entries == nil {
		c.entries = map[string]sized[V]{}
	}
	c.entries[hash], c.bytes = sized[V]{value, bytes}, c.bytes+bytes
}

func (c *cache[V]) remove(hash string) {
	c.bytes -= c.entries[hash].bytes
	delete(c.entries, hash)
}

// shrink drops any values until so many bytes are left at most.
func (c *cache[V]) shrink(bytes int) {
	for hash := range c.entries {
		if c.bytes <= bytes {
			break
		}
		c.remove(hash)
	}
}

// New returns an engine without scripts.
func New(cfg Config) *Engine { return &Engine{cfg: cfg, running: make(chan struct{}, mostRunning)} }

// Compile compiles a script and keeps it on this node, as EVAL does. The text of the error is a reply of Redis.
func (e *Engine) Compile(text []byte) (*Script, error) {
	if len(text) > MaxBytes {
		return nil, fmt.Errorf("ERR the script has %d bytes: the limit is %d KiB", len(text), MaxBytes>>10)
	}
	source := string(text)
	s, err := e.compiled(hashOf(source), source)
	if err == nil {
		e.keep(s.Hash, source, false)
	}
	return s, err
}

func (e *Engine) compiled(hash, text string) (*Script, error) {
	e.mu.Lock()
	s, ok := e.mu.compiled.get(hash)
	e.mu.Unlock()
	if ok {
		return s, nil
	}
	e.compiling.Lock()
	defer e.compiling.Unlock()
	s, err := compile(hash, text)
	if err != nil {
		return nil, err
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	bytes := s.program.Bytes + textBytes
	e.mu.compiled.shrink(compiledBytes - bytes)
	e.mu.compiled.put(hash, s, bytes)
	return s, nil
}

func (e *Engine) keep(hash, text string, loaded bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if _, known := e.mu.loaded.get(hash); known {
		return
	}
	bytes := len(text) + textBytes
	e.mu.evaluated.remove(hash)
	e.mu.evaluated.shrink(keptBytes - bytes - e.mu.loaded.bytes)
	e.mu.loaded.shrink(keptBytes - bytes)
	if loaded {
		e.mu.loaded.put(hash, text, bytes)
	} else {
		e.mu.evaluated.put(hash, text, bytes)
	}
}

// text returns a script that this node keeps, and whether it is from SCRIPT LOAD.
func (e *Engine) text(hash string) (text string, loaded, ok bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if text, ok = e.mu.loaded.get(hash); ok {
		return text, true, true
	}
	text, ok = e.mu.evaluated.get(hash)
	return text, false, ok
}
