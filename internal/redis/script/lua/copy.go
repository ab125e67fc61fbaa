package lua

import "slices"

// copier copies a graph of tables and closures. It uses a list of unfinished copies instead of recursion, because a program can build a
// chain of any length.
type copier struct {
	t *Thread
	// copies has the copy of each *Table, *Function and *Value (an upvalue) that was reached.
	copies map[Value]Value
	// unfinished are the copies that still refer to originals.
	unfinished []Value
}

// Copy returns a function that behaves as f does, and shares nothing with f that a program can change. It only reads f, so threads can copy
// the same function at once, as long as none of them calls the original. The work grows with the variables and tables that f can reach.
func (t *Thread) Copy(f *Function) *Function {
	c := copier{t: t, copies: map[Value]Value{}}
	root := c.of(f).(*Function)
	for len(c.unfinished) > 0 {
		last := len(c.unfinished) - 1
		next := c.unfinished[last]
		c.unfinished = c.unfinished[:last]
		c.finish(next)
	}
	return root
}

// of returns the copy of a value, which may be unfinished.
func (c *copier) of(v Value) Value {
	if !isChangeable(v) {
		return v
	}
	if known, found := c.copies[v]; found {
		return known
	}
	var made Value
	switch v := v.(type) {
	case *Value:
		c.t.Charge(upvalueBytes)
		made = new(*v)
	case *Table:
		c.t.Charge(tableBytes + len(v.array)*slotBytes + len(v.entries)*entryBytes)
		made = v.Clone()
	case *Function:
		if v.usesItsThread {
			return Missing("an iterator of gmatch that an earlier call has made")
		}
		c.t.Charge(functionBytes + len(v.upvalues)*slotBytes)
		made = &Function{proto: v.proto, upvalues: slices.Clone(v.upvalues)}
	}
	c.copies[v] = made
	c.unfinished = append(c.unfinished, made)
	return made
}

func isChangeable(v Value) bool {
	switch v := v.(type) {
	case *Value:
		return true
	case *Table:
		return v != nil && !v.frozen
	case *Function:
		return len(v.upvalues) > 0 || v.usesItsThread
	}
	return false
}

// finish makes a copy refer to copies.
func (c *copier) finish(v Value) {
	switch v := v.(type) {
	case *Value:
		*v = c.of(*v)
	case *Function:
		for i, upvalue := range v.upvalues {
			v.upvalues[i] = c.of(upvalue).(*Value)
		}
	case *Table:
		c.finishTable(v)
	}
}

func (c *copier) finishTable(table *Table) {
	table.meta = c.of(table.meta).(*Table)
	for i, element := range table.array {
		table.array[i] = c.of(element)
	}
	keysHaveMoved := false
	for i := range table.entries {
		e := &table.entries[i]
		e.value = c.of(e.value)
		if isChangeable(e.key) {
			e.key = c.of(e.key)
			e.hash = c.t.hash(e.key)
			keysHaveMoved = true
		}
	}
	if keysHaveMoved { // the hash of a table or function is its address
		c.t.resize(table, len(table.array), len(table.entries))
	}
}
