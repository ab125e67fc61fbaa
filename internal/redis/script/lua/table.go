package lua

import (
	"math"
	"math/bits"
	"reflect"
	"slices"
)

// Table is a table of Lua.
//
// Programs can see how a table is laid out: in the order of pairs, and so in what cjson.encode writes, and in the length of a table with
// holes. Lua's manual leaves both open, but scripts depend on them. So this table has the layout of Lua 5.1: an array for the keys from
// 1 on while more than half of it is used, and a chained scatter table with Brent's variation for the others, with the same hashes.
// Both change their sizes only when a new key finds no free entry.
type Table struct {
	array []Value
	// entries has a length of 0 or a power of two. None from free on is unused.
	entries []entry
	free    int
	meta    *Table
	frozen  bool
}

// entry keeps its key when its value becomes nil, so that a traversal can continue from it.
type entry struct {
	key, value Value
	hash       uint32
	// next is the position of the next entry of the chain plus one, or 0.
	next int32
}

// maxArrayBits bounds the keys that can be in the array.
const maxArrayBits = 26

// NewTable returns a table with room for so many elements of the array and other entries.
func (t *Thread) NewTable(elements, entries int) *Table {
	t.Charge(tableBytes)
	table := &Table{}
	t.resize(table, elements, entries)
	return table
}

// Freeze makes a table read-only, so that threads can share it, and returns it.
func (table *Table) Freeze() *Table {
	table.frozen = true
	return table
}

// Clone returns a table with the same content and metatable that is not frozen.
func (table *Table) Clone() *Table {
	return &Table{array: slices.Clone(table.array), entries: slices.Clone(table.entries), free: table.free, meta: table.meta}
}

// Metatable returns the metatable, or nil.
func (table *Table) Metatable() *Table { return table.meta }

// SetMetatable sets the metatable, which may be nil.
func (t *Thread) SetMetatable(table, meta *Table) {
	t.checkWritable(table)
	table.meta = meta
}

func (t *Thread) checkWritable(table *Table) {
	if table.frozen {
		t.fail("Attempt to modify a readonly table")
	}
}

func (t *Thread) hash(key Value) uint32 {
	switch key := key.(type) {
	case string:
		t.Scan(len(key))
		h := uint32(len(key))
		for i := len(key) - 1; i >= 0; i-- {
			h ^= h<<5 + h>>2 + uint32(key[i])
		}
		return h
	case float64:
		if key != 0 { // -0 is the same key as 0
			b := math.Float64bits(key)
			return uint32(b) + uint32(b>>32)
		}
	case bool:
		if key {
			return 1
		}
	case *Table, *Function:
		return uint32(reflect.ValueOf(key).Pointer())
	}
	return 0
}

// home returns where the chain for a key begins.
func (table *Table) home(key Value, hash uint32) int {
	mask := uint32(len(table.entries) - 1)
	switch key.(type) {
	case string, bool:
		return int(hash & mask)
	}
	return int(hash % (mask | 1))
}

// find returns the position of a key among the entries, or -1.
func (t *Thread) find(table *Table, key Value, hash uint32) int {
	if len(table.entries) == 0 || key == nil { // that is the key of unused entries
		return -1
	}
	i := table.home(key, hash)
	for i >= 0 && (table.entries[i].hash != hash || !t.RawEqual(table.entries[i].key, key)) {
		t.Step(1) // a program can make all keys collide
		i = int(table.entries[i].next) - 1
	}
	return i
}

// arrayKey returns a key that could be in an array as an integer, and 0 for any other.
func arrayKey(key Value) int {
	if n, ok := key.(float64); ok && n >= 1 && n <= 1<<maxArrayBits && n == float64(int(n)) {
		return int(n)
	}
	return 0
}

// Get returns the value of a key, without metamethods.
func (t *Thread) Get(table *Table, key Value) Value {
	if i := arrayKey(key); i > 0 && i <= len(table.array) {
		return table.array[i-1]
	}
	if i := t.find(table, key, t.hash(key)); i >= 0 {
		return table.entries[i].value
	}
	return nil
}

// Element is Get for an integer.
func (t *Thread) Element(table *Table, i int) Value {
	if t.Step(1); i > 0 && i <= len(table.array) {
		return table.array[i-1]
	}
	return t.Get(table, float64(i))
}

// Set sets the value of a key, without metamethods.
func (t *Thread) Set(table *Table, key, value Value) { *t.place(table, key) = value }

// SetElement is Set for an integer.
func (t *Thread) SetElement(table *Table, i int, value Value) {
	if t.Step(1); i > 0 && i <= len(table.array) && !table.frozen {
		table.array[i-1] = value
		return
	}
	t.Set(table, float64(i), value)
}

// place returns where the value of a key is. It adds the key if that is missing.
func (t *Thread) place(table *Table, key Value) *Value {
	t.checkWritable(table)
	if i := arrayKey(key); i > 0 && i <= len(table.array) {
		return &table.array[i-1]
	}
	hash := t.hash(key)
	if i := t.find(table, key, hash); i >= 0 {
		return &table.entries[i].value
	}
	if key == nil {
		t.fail("table index is nil")
	}
	if n, ok := key.(float64); ok && math.IsNaN(n) {
		t.fail("table index is NaN")
	}
	return t.add(table, key, hash)
}

// add returns the place for the value of a key that is not among the entries.
func (t *Thread) add(table *Table, key Value, hash uint32) *Value {
	for {
		if i := arrayKey(key); i > 0 && i <= len(table.array) {
			return &table.array[i-1]
		}
		if e := t.vacate(table, key, hash); e != nil {
			e.key, e.hash = key, hash
			return &e.value
		}
		t.rehash(table, key)
	}
}

// vacate returns an entry without a value in the chain for a key, or nil if the table is full.
func (t *Thread) vacate(table *Table, key Value, hash uint32) *entry {
	entries := table.entries
	if len(entries) == 0 {
		return nil
	}
	home := table.home(key, hash)
	first := &entries[home]
	if first.value == nil {
		return first
	}
	for table.free > 0 && entries[table.free-1].key != nil {
		table.free--
	}
	if table.free == 0 {
		return nil
	}
	table.free--
	spare, link := &entries[table.free], int32(table.free+1)
	before := table.home(first.key, first.hash)
	if before == home {
		spare.next, first.next = first.next, link
		return spare
	}
	// The entry belongs to another chain, so it moves out of the way.
	for int(entries[before].next)-1 != home {
		t.Step(1)
		before = int(entries[before].next) - 1
	}
	entries[before].next, *spare, *first = link, *first, entry{}
	return first
}

// rehash gives a table the sizes that suit its keys and a new one.
func (t *Thread) rehash(table *Table, newKey Value) {
	var upTo [maxArrayBits + 1]int // upTo[b] counts the keys above 2^(b-1) and up to 2^b
	keys := 0
	count := func(i int) {
		if keys++; i > 0 {
			upTo[bits.Len(uint(i-1))]++
		}
	}
	count(arrayKey(newKey))
	for i, v := range table.array {
		if v != nil {
			count(i + 1)
		}
	}
	for _, e := range table.entries {
		if e.value != nil {
			count(arrayKey(e.key))
		}
	}
	size, inArray, sum := 0, 0, 0
	for b, n := range upTo {
		if sum += n; n > 0 && sum > 1<<b/2 {
			size, inArray = 1<<b, sum
		}
	}
	t.resize(table, size, keys-inArray)
}

func (t *Thread) resize(table *Table, elements, entries int) {
	if entries > 0 {
		entries = 1 << bits.Len(uint(entries-1))
	}
	array, old := table.array, table.entries
	t.Charge(max(elements-len(array), 0)*slotBytes + max(entries-len(old), 0)*entryBytes)
	t.Step(len(array) + len(old))
	if elements != len(array) {
		table.array = make([]Value, elements)
		copy(table.array, array)
	}
	table.entries, table.free = make([]entry, entries), entries
	for i := elements; i < len(array); i++ {
		if array[i] != nil {
			t.SetElement(table, i+1, array[i])
		}
	}
	for _, e := range slices.Backward(old) {
		if e.value != nil {
			*t.add(table, e.key, e.hash) = e.value
		}
	}
}

// Length returns a position that has a value while the next one has none, or 0. It searches by bisection.
func (t *Thread) Length(table *Table) int {
	present, absent := 0, len(table.array)
	if absent == 0 || table.array[absent-1] != nil {
		for present, absent = absent, absent+1; t.Element(table, absent) != nil; present, absent = absent, 2*absent {
			if 2*absent > math.MaxInt32-2 {
				return t.SequenceLength(table)
			}
		}
	}
	for absent-present > 1 {
		if middle := (present + absent) / 2; t.Element(table, middle) == nil {
			absent = middle
		} else {
			present = middle
		}
	}
	return present
}

// SequenceLength returns how many elements a table has before its first hole.
func (t *Thread) SequenceLength(table *Table) (n int) {
	for t.Element(table, n+1) != nil {
		n++
	}
	return n
}

// Next returns the key and the value that follow a key, or nil after the last one. The first one follows nil.
func (t *Thread) Next(table *Table, key Value) (Value, Value) {
	i := arrayKey(key)
	if key != nil && (i == 0 || i > len(table.array)) {
		if i = t.find(table, key, t.hash(key)); i < 0 {
			t.fail("invalid key to 'next'")
		}
		i += len(table.array) + 1
	}
	for ; i < len(table.array); i++ {
		if t.Step(1); table.array[i] != nil {
			return float64(i + 1), table.array[i]
		}
	}
	for _, e := range table.entries[i-len(table.array):] {
		if t.Step(1); e.value != nil {
			return e.key, e.value
		}
	}
	return nil, nil
}

// Pairs yields the keys and values of a table in the order of Next.
func (t *Thread) Pairs(table *Table) func(func(key, value Value) bool) {
	return func(yield func(key, value Value) bool) {
		for key, value := t.Next(table, nil); key != nil && yield(key, value); key, value = t.Next(table, key) {
		}
	}
}
