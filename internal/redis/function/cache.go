package function

import (
	"bytes"
	"context"
	"strings"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/redis/script"
)

const (
	// lease is for how long Cache.Recent trusts a digest, from before the digest was read.
	lease = 500 * time.Millisecond
	// Propagation is after how long no node runs a library that was replaced or deleted. It allows for clocks that run at different rates.
	Propagation = lease + lease/10
	// cacheBytes is how much memory the libraries of all namespaces take. A namespace that was dropped from the cache is read again.
	cacheBytes = 64 << 20
	// functionBytes is about what a function takes in an index.
	functionBytes = 128
)

// Config is the configuration of a cache. All fields are required.
type Config struct {
	Scripts *script.Cache
	// NamespaceID returns the identifier of the namespace that has a name now.
	NamespaceID func(namespace string) uint32
	// Get is a linearizable read outside of any round or transaction. It returns nil for a key without a value.
	Get func(ctx context.Context, namespace string, key []byte) ([]byte, error)
}

// Cache has the libraries that a node has last seen of each namespace. It is safe for concurrent use.
type Cache struct {
	Config
	mu struct {
		sync.Mutex
		namespaces map[uint32]*namespace
		bytes      int
	}
}

// namespace is an entry of the cache. The lock of the cache guards its fields.
type namespace struct {
	latest *Libraries
	// confirmed is a time at which latest was the stored set, or zero.
	confirmed time.Time
	// reading has a value while a caller of Recent reads the digest.
	reading chan struct{}
	bytes   int
}

// Libraries is one version of the libraries of a namespace. Each library is loaded when one of its functions is first called.
type Libraries struct {
	cache       *Cache
	namespaceID uint32
	digest      []byte
	index       map[string]*Library
	// loaded has a *script.Library for a *Library. loading has a value while a library is loaded, so that a hundred callers load it once.
	loaded  sync.Map
	loading chan struct{}
}

// NewCache returns an empty cache.
func NewCache(cfg Config) *Cache {
	c := &Cache{Config: cfg}
	c.mu.namespaces = map[uint32]*namespace{}
	return c
}

// entry returns that of a namespace, and a copy of its fields.
func (c *Cache) entry(id uint32) (*namespace, namespace) {
	c.mu.Lock()
	defer c.mu.Unlock()
	ns := c.mu.namespaces[id]
	if ns == nil {
		ns = &namespace{reading: make(chan struct{}, 1)}
		c.mu.namespaces[id] = ns
	}
	return ns, *ns
}

// Read returns the libraries that get finds in a namespace. It gets only their digest, unless the cache has other libraries.
func (c *Cache) Read(name string, get func(key []byte) ([]byte, error)) (*Libraries, error) {
	id := c.NamespaceID(name)
	digest, err := get([]byte(database.FunctionsDigest))
	if err != nil {
		return nil, err
	}
	ns, known := c.entry(id)
	if known.latest != nil && bytes.Equal(known.latest.digest, digest) {
		return known.latest, nil
	}
	encoded, err := get([]byte(database.Functions))
	if err != nil {
		return nil, err
	}
	set, err := Decode(encoded)
	if err != nil {
		return nil, err
	}
	index, err := set.Index()
	if err != nil {
		return nil, ErrDamaged
	}
	// The set may have changed between the two reads, so it gets its own digest.
	found := &Libraries{cache: c, namespaceID: id, digest: Digest(encoded), index: index, loading: make(chan struct{}, 1)}
	c.mu.Lock()
	if c.mu.namespaces[id] == ns {
		c.mu.bytes -= ns.bytes
	}
	ns.latest, ns.confirmed, ns.bytes = found, time.Time{}, 0
	c.mu.Unlock()
	c.charge(found, len(encoded)+(1+len(index))*functionBytes)
	return found, nil
}

// Recent returns the libraries that a namespace had less than Propagation before the call. Concurrent callers share one read.
func (c *Cache) Recent(ctx context.Context, name string) (*Libraries, error) {
	id, oldest := c.NamespaceID(name), time.Now().Add(-lease)
	ns, known := c.entry(id)
	if known.isConfirmedAfter(oldest) {
		return known.latest, nil
	}
	select {
	case known.reading <- struct{}{}:
		defer func() { <-known.reading }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if _, now := c.entry(id); now.isConfirmedAfter(oldest) {
		return now.latest, nil
	}
	began := time.Now()
	found, err := c.Read(name, func(key []byte) ([]byte, error) { return c.Get(ctx, name, key) })
	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil && ns.latest == found {
		ns.confirmed = began
	}
	return found, err
}

// isConfirmedAfter asks both clocks: the monotonic one stands still while the machine is suspended, and the other one can be set back.
func (ns namespace) isConfirmedAfter(t time.Time) bool {
	return ns.confirmed.After(t) && ns.confirmed.Round(0).After(t)
}

// charge counts memory that some libraries have taken, and drops other namespaces to make room.
func (c *Cache) charge(l *Libraries, bytes int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	ns := c.mu.namespaces[l.namespaceID]
	if ns == nil || ns.latest != l {
		return
	}
	ns.bytes += bytes
	c.mu.bytes += bytes
	for id, other := range c.mu.namespaces {
		if c.mu.bytes <= cacheBytes {
			break
		}
		if other != ns || ns.bytes > cacheBytes {
			c.mu.bytes -= other.bytes
			delete(c.mu.namespaces, id)
		}
	}
}

// Find returns a function, or nil. call and the error are those of script.Cache.LoadLibrary.
func (l *Libraries) Find(ctx context.Context, name []byte, call script.Call) (*script.Script, error) {
	key := strings.ToLower(string(name))
	stored := l.index[key]
	if stored == nil {
		return nil, nil
	}
	if library, found := l.loaded.Load(stored); found {
		return library.(*script.Library).Scripts[key], nil
	}
	select {
	case l.loading <- struct{}{}:
		defer func() { <-l.loading }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if library, found := l.loaded.Load(stored); found {
		return library.(*script.Library).Scripts[key], nil
	}
	library, err := l.cache.Scripts.LoadLibrary(ctx, stored.Code, call)
	if err != nil {
		return nil, err
	}
	l.loaded.Store(stored, library)
	l.cache.charge(l, library.Bytes)
	return library.Scripts[key], nil
}
