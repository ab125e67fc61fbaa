package engine

import (
	"bytes"
	"math"
	"slices"
	"strings"
)

// text returns the row of a key that has a string, or no value.
func (c *call) text(key []byte) Row {
	row := c.get(key)
	require(!c.isCollection(row.Value), ErrWrongType)
	return row
}

func bulk(value []byte) any { return orNull(value, value != nil) }

func get(c *call) any { return bulk(c.text(c.args[1]).Value) }

func mget(c *call) any {
	return each(c.operate(forEach(c.args[1:], Read, Always)...), func(op Operation) any { return orNull(op.Value, op.Done && !c.isCollection(op.Value)) })
}

func strlen(c *call) any { return len(c.text(c.args[1]).Value) }

func getrange(c *call) any {
	first, last, value := integer(c.args[2]), integer(c.args[3]), c.text(c.args[1]).Value
	if first < 0 && last < first {
		return ""
	}
	from, to := span(first, max(last, -len(value)), len(value))
	return value[from:to]
}

// setting is what the options of SET and its kin say.
type setting struct {
	// unit is the name of the option that says when the value expires, and amount its argument.
	unit   string
	amount []byte
	when   When
	// old asks for the value before. That must meet the comparison, unless this has no option.
	old bool
	comparison
}

// expiryOption reads an option that says when the value expires. Of those without an argument, a command has only one.
func (s *setting) expiryOption(w *words, withoutArgument string) {
	units := []string{withoutArgument, "ex", "px", "exat", "pxat"}
	unit := units[choice(w.next(), units...)]
	if require(s.unit == "" || s.unit == unit, ErrSyntax); unit != withoutArgument {
		s.amount = w.next()
	}
	s.unit = unit
}

// expiry returns what the option says, and whether that time has passed.
func (c *call) expiry(s setting) (_ Expiry, past bool) {
	switch s.unit {
	case "":
		return Expiry{}, false
	case "keepttl":
		return Keep, false
	case "persist":
		return Never, false
	}
	if integer(s.amount) <= 0 {
		c.refuseExpiry()
	}
	e, at := c.moment(s.amount, s.unit[0] != 'p', !strings.HasSuffix(s.unit, "at"))
	return e, at <= c.now()
}

func (c *call) refuseExpiry() { refuse("ERR invalid expire time in '%s' command", c.Name) }

// farMillis is a time to live that the cluster accepts. Longer ones become moments.
const farMillis = 50 * 365 * 24 * 3600_000

// moment reads when something expires, and also returns that in milliseconds since 1970.
func (c *call) moment(text []byte, seconds, fromNow bool) (_ Expiry, at int64) {
	n, now := int64(integer(text)), c.now()
	if seconds && (n > math.MaxInt64/1000 || n < math.MinInt64/1000) {
		c.refuseExpiry()
	} else if seconds {
		n *= 1000
	}
	if !fromNow {
		return Expiry{At: n}, n
	}
	if n > math.MaxInt64-now {
		c.refuseExpiry()
	}
	if n > farMillis {
		return Expiry{At: now + n}, now + n
	}
	return Expiry{After: n}, now + n
}

// presenceOption takes the next word if it is NX or XX.
func (s *setting) presenceOption(w *words) bool {
	when := IfAbsent
	if w.has("xx", 0) {
		when = IfPresent
	} else if !w.has("nx", 0) {
		return false
	}
	require(s.when == Always || s.when == when, ErrSyntax)
	s.when = when
	return true
}

func set(c *call) any {
	var s setting
	for w := words(c.args[3:]); len(w) > 0; {
		switch option := comparisonOption(w[0]); {
		case s.presenceOption(&w), w.flag("get", &s.old):
		case option != "":
			w.next()
			// Redis would ignore the first of two comparisons, and so write although the client has asked not to.
			require(s.option == "" || (s.option == option && len(w) > 0 && bytes.Equal(s.operand, w[0])), ErrSyntax)
			s.comparison = comparison{option, w.next()}
		default:
			s.expiryOption(&w, "keepttl")
		}
	}
	require(s.option == "" || s.when == Always, ErrSyntax)
	return c.setString(c.args[2], s)
}

// traitsOfSet returns the traits of SET with its options.
func traitsOfSet(traits Traits, args [][]byte) Traits {
	for _, word := range args[3:] {
		switch {
		case is(word, "get"):
			traits = traits&^Plain | Edits | ShowsOld
		case comparisonOption(word) != "":
			traits = traits&^Plain | Edits
		case is(word, "nx"), is(word, "xx"), is(word, "keepttl"):
			traits &^= Plain
		}
	}
	return traits
}

// setString stores a value under the command's key, and returns the reply of SET.
func (c *call) setString(value []byte, s setting) any {
	expiry, past := c.expiry(s)
	op := Operation{Verb: Store, When: s.when, Key: c.args[1], Value: value, Expiry: expiry}
	if past {
		op.Verb = Delete
	}
	if !s.old && s.option == "" {
		return orNull(OK, c.operate(op)[0].Done)
	}
	before := c.text(op.Key).Value
	stores := (s.when == Always || before != nil == (s.when == IfPresent)) && (s.option == "" || s.holds(before))
	if op.When = Always; stores {
		c.operate(op)
	}
	if s.old {
		return bulk(before)
	}
	return orNull(OK, stores)
}

func setnx(c *call) any { return c.setString(c.args[2], setting{when: IfAbsent}) != nil }

func setex(c *call) any {
	return c.setString(c.args[3], setting{unit: map[string]string{"setex": "ex", "psetex": "px"}[c.Name], amount: c.args[2]})
}

func getset(c *call) any { return c.setString(c.args[2], setting{old: true}) }

func getdel(c *call) any {
	before := c.text(c.args[1]).Value
	if before != nil {
		c.put(c.args[1], nil, Never)
	}
	return bulk(before)
}

func getex(c *call) any {
	var s setting
	for w := words(c.args[2:]); len(w) > 0; {
		s.expiryOption(&w, "persist")
	}
	row := c.text(c.args[1])
	if row.Value != nil && s.unit != "" && (s.unit != "persist" || row.ExpiresAt != 0) {
		c.setExpiry(c.expiry(s))
	}
	return bulk(row.Value)
}

func traitsOfGetex(traits Traits, args [][]byte) Traits {
	if len(args) == 2 {
		return traits | Plain
	}
	return traits
}

// pairsToStore returns the operations of MSET. If it names a key twice, the last value wins.
func (c *call) pairsToStore(keysAndValues [][]byte) (ops []Operation) {
	c.requireArity(len(keysAndValues)%2 == 0)
	places := make(map[string]int, len(keysAndValues)/2)
	ops = make([]Operation, 0, len(keysAndValues)/2)
	for pair := range slices.Chunk(keysAndValues, 2) {
		if at, twice := places[string(pair[0])]; twice {
			ops[at].Value = pair[1]
		} else {
			places[string(pair[0])], ops = len(ops), append(ops, Operation{Verb: Store, Key: pair[0], Value: pair[1]})
		}
	}
	return ops
}

func mset(c *call) any {
	c.operate(c.pairsToStore(c.args[1:])...)
	return OK
}

func msetnx(c *call) any {
	ops := c.pairsToStore(c.args[1:])
	if len(c.args) == 3 {
		return setnx(c)
	}
	return !slices.ContainsFunc(ops, func(op Operation) bool { return c.exists(op.Key) }) && c.operate(ops...) != nil
}

func traitsOfMsetnx(traits Traits, args [][]byte) Traits {
	if len(args) == 3 {
		return traits | Direct
	}
	return traits
}

func msetex(c *call) any {
	n := integerIn(c.args[1], 1, math.MaxInt32, "ERR invalid numkeys value")
	require(2+2*n <= len(c.args), "ERR wrong number of key-value pairs")
	var s setting
	for w := words(c.args[2+2*n:]); len(w) > 0; {
		if !s.presenceOption(&w) {
			s.expiryOption(&w, "keepttl")
		}
	}
	expiry, past := c.expiry(s)
	ops := c.pairsToStore(c.args[2:][:2*n])
	for i := range ops {
		if s.when != Always && c.exists(ops[i].Key) != (s.when == IfPresent) {
			return false
		}
		ops[i].Expiry = expiry
		if past {
			ops[i].Verb = Delete
		}
	}
	c.operate(ops...)
	return true
}

// traitsOfMsetex returns the traits of MSETEX with its options.
func traitsOfMsetex(traits Traits, args [][]byte) Traits {
	n, _ := Integer(args[1])
	if n < 1 || n > int64(len(args)-2)/2 {
		return traits
	}
	readsFirst := func(word []byte) bool { return is(word, "nx") || is(word, "xx") || is(word, "keepttl") }
	if slices.ContainsFunc(args[2+2*n:], readsFirst) {
		return traits&^(Plain|Blind|KeyByKey) | Edits
	}
	return traits
}

func appendTo(c *call) any {
	return c.operate(Operation{Verb: Append, Key: c.args[1], Value: c.args[2]})[0].Number
}

// incr serves INCR, DECR, INCRBY and DECRBY.
func incr(c *call) any {
	by := 1
	if len(c.args) == 3 {
		by = integer(c.args[2])
	}
	if c.Name[0] == 'd' {
		require(by != math.MinInt64, "ERR decrement would overflow")
		by = -by
	}
	return c.operate(Operation{Verb: Add, Key: c.args[1], Number: int64(by)})[0].Number
}

func incrbyfloat(c *call) any {
	old := c.text(c.args[1]).Value
	if old == nil {
		old = []byte("0")
	}
	sum, err := addFloats(old, c.args[2])
	check(err)
	c.put(c.args[1], sum, Keep)
	return sum
}
