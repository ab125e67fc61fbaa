package storage

// clockCache is a cache with CLOCK (second chance) eviction. Its hand goes round the keys and takes the first that
// was not used since it last passed. So a use only sets a bit, where a list of the least recently used keys would have
// to be reordered.
type clockCache[V any] struct {
	slots []clockSlot[V]
	at    map[string]int // indexes of slots
	hand  int
}

type clockSlot[V any] struct {
	key   string
	value V
	used  bool
}

func newClockCache[V any]() clockCache[V] { return clockCache[V]{at: map[string]int{}} }

// get returns a key's value, or nil. It may be changed, and is valid until the next add, remove or evict.
func (c *clockCache[V]) get(key []byte) *V {
	i, ok := c.at[string(key)]
	if !ok {
		return nil
	}
	c.slots[i].used = true
	return &c.slots[i].value
}

// add adds a key.
// REQUIRES: the cache does not have it.
func (c *clockCache[V]) add(key []byte, value V) {
	k := string(key)
	c.at[k] = len(c.slots)
	c.slots = append(c.slots, clockSlot[V]{key: k, value: value})
}

func (c *clockCache[V]) remove(key []byte) {
	if i, ok := c.at[string(key)]; ok {
		c.take(i)
	}
}

// evict removes a key and returns it with its value.
// REQUIRES: the cache has a key.
func (c *clockCache[V]) evict() (string, V) {
	for ; ; c.hand++ {
		if c.hand >= len(c.slots) {
			c.hand = 0
		}
		if s := &c.slots[c.hand]; s.used {
			s.used = false
			continue
		}
		s := c.take(c.hand)
		c.hand++ // past the newest key, which has taken the place
		return s.key, s.value
	}
}

// take removes a slot, and moves the last one there.
func (c *clockCache[V]) take(i int) clockSlot[V] {
	last := len(c.slots) - 1
	s := c.slots[i]
	c.slots[i] = c.slots[last]
	c.at[c.slots[i].key] = i
	delete(c.at, s.key)
	c.slots[last] = clockSlot[V]{}
	c.slots = c.slots[:last]
	return s
}

func (c *clockCache[V]) keys() []string {
	keys := make([]string, len(c.slots))
	for i, s := range c.slots {
		keys[i] = s.key
	}
	return keys
}
