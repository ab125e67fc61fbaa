package quorum

// Count returns the quorum of any n slots.
// REQUIRES: 1 <= n <= MaxN.
func Count(n int) Spec { return Spec{kind: count, value: uint8(n)} }

// Cover says which sets of slots together have every acknowledged write: those without which no write quorum can form. With
// W=quorum@local in three regions of three, these are two slots of each region. A cover is also a majority, since links and single
// requests write to majorities whatever the default is.
type Cover struct {
	n int
	// writes has the write quorum of each region's coordinators.
	writes []Goal
}

// Cover returns the cover of the writes with a quorum of n slots.
// REQUIRES: w is set.
func (l Layout) Cover(w Spec, n int) Cover {
	c := Cover{n, []Goal{l.Goal(w, n, "")}}
	for region := range l.Regions(n) {
		if g := l.Goal(w, n, region); g != c.writes[0] {
			c.writes = append(c.writes, g)
		}
	}
	return c
}

// Any returns how many slots are a cover wherever they are.
func (c Cover) Any() int {
	need := Majority.Need(c.n)
	for _, w := range c.writes {
		need = max(need, c.n-w.Need+1)
	}
	return need
}

// MetBy reports whether some slots are a cover.
func (c Cover) MetBy(have Set) bool {
	return (have&First(c.n)).Len() >= Majority.Need(c.n) && !c.Writable(^have)
}

// Writable reports whether some slots can acknowledge a write without the others.
func (c Cover) Writable(have Set) bool {
	for i := range c.writes {
		if c.writes[i].MetBy(have) {
			return true
		}
	}
	return false
}

// Missed returns a goal that shows why some slots are no cover, for messages.
// REQUIRES: they are none.
func (c Cover) Missed(have Set) Goal {
	for _, w := range c.writes {
		switch {
		case !w.Placed():
			return Goal{N: c.n, Need: c.Any()}
		case w.MetBy(^have):
			return w.Resized(func(size, need int) int { return size - need + 1 })
		}
	}
	return Goal{N: c.n, Need: Majority.Need(c.n)}
}
