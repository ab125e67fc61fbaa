package lua

var tableLibrary = []Field{
	{"concat", concat}, {"foreach", forEach}, {"foreachi", forEachElement}, {"getn", getLength}, {"maxn", greatestKey},
	{"insert", insert}, {"remove", remove}, {"setn", setLength}, {"sort", sort},
}

func concat(a Args) []Value {
	between := ""
	if a.At(2) != nil {
		between = a.Text(2)
	}
	table, b := a.table(1), Buffer{Thread: a.Thread}
	for i, last := a.OptionalInt(3, 1), a.OptionalInt(4, a.Length(table)); i <= last; i++ {
		s, ok := ToText(a.Element(table, i))
		if !ok {
			a.Errorf("invalid value (%s) at index %d in table for 'concat'", TypeName(a.Element(table, i)), i)
		}
		if b.Write(s); i < last {
			b.Write(between)
		}
	}
	return Results(b.String())
}

func forEach(a Args) []Value {
	table, f := a.table(1), a.function(2)
	for key, value := range a.Pairs(table) {
		if result := a.callOne(f, key, value); result != nil {
			return Results(result)
		}
	}
	return nil
}

func forEachElement(a Args) []Value {
	table, f := a.table(1), a.function(2)
	for i := range a.Length(table) {
		if result := a.callOne(f, float64(i+1), a.Element(table, i+1)); result != nil {
			return Results(result)
		}
	}
	return nil
}

func getLength(a Args) []Value { return Results(float64(a.Length(a.table(1)))) }

func setLength(a Args) []Value {
	a.table(1)
	a.Errorf("'setn' is obsolete")
	return nil
}

func greatestKey(a Args) []Value {
	greatest := 0.0
	for key := range a.Pairs(a.table(1)) {
		if n, ok := key.(float64); ok && n > greatest {
			greatest = n
		}
	}
	return Results(greatest)
}

func insert(a Args) []Value {
	table := a.table(1)
	end := a.Length(table) + 1
	position := end
	if len(a.Values) == 3 {
		position = a.Int(2)
	} else if len(a.Values) != 2 {
		a.Errorf("wrong number of arguments to 'insert'")
	}
	for i := end; i > position; i-- {
		a.SetElement(table, i, a.Element(table, i-1))
	}
	a.SetElement(table, position, a.At(len(a.Values)))
	return nil
}

func remove(a Args) []Value {
	table := a.table(1)
	last := a.Length(table)
	position := a.OptionalInt(2, last)
	if position < 1 || position > last {
		return nil
	}
	removed := a.Element(table, position)
	for i := position; i < last; i++ {
		a.SetElement(table, i, a.Element(table, i+1))
	}
	a.SetElement(table, last, nil)
	return Results(removed)
}

// sorter is a quicksort with the median of three as its pivot. It compares and swaps the same elements as Lua's does, because that
// decides the order of equal elements, and when an inconsistent order is noticed.
type sorter struct {
	*Thread
	table *Table
	order *Function
}

func sort(a Args) []Value {
	s := sorter{Thread: a.Thread, table: a.table(1)}
	if a.At(2) != nil {
		s.order = a.function(2)
	}
	s.sort(1, a.Length(s.table))
	return nil
}

func (s sorter) at(i int) Value { return s.Element(s.table, i) }

func (s sorter) before(a, b Value) bool {
	if s.order == nil {
		return s.less(a, b, false)
	}
	return Truth(s.callOne(s.order, a, b))
}

func (s sorter) swap(i, j int) {
	a, b := s.at(i), s.at(j)
	s.SetElement(s.table, i, b)
	s.SetElement(s.table, j, a)
}

func (s sorter) sort(low, high int) {
	for low < high {
		if s.before(s.at(high), s.at(low)) {
			s.swap(low, high)
		}
		if high-low == 1 {
			return
		}
		middle := (low + high) / 2
		if s.before(s.at(middle), s.at(low)) {
			s.swap(middle, low)
		} else if s.before(s.at(high), s.at(middle)) {
			s.swap(middle, high)
		}
		if high-low == 2 {
			return
		}
		// Recursion into the smaller part bounds the depth.
		if split := s.partition(low, middle, high); split-low < high-split {
			s.sort(low, split-1)
			low = split + 1
		} else {
			s.sort(split+1, high)
			high = split - 1
		}
	}
}

// partition returns the position of the pivot, once no greater element is before it and no smaller one behind it.
func (s sorter) partition(low, middle, high int) int {
	pivot := s.at(middle)
	s.swap(middle, high-1)
	for up, down := low+1, high-2; ; up, down = up+1, down-1 {
		for ; s.before(s.at(up), pivot); up++ {
			s.checkOrder(up <= high)
		}
		for ; s.before(pivot, s.at(down)); down-- {
			s.checkOrder(down >= low)
		}
		if down < up {
			s.swap(high-1, up)
			return up
		}
		s.swap(up, down)
	}
}

func (s sorter) checkOrder(ok bool) {
	if !ok {
		s.Errorf("invalid order function for sorting")
	}
}
