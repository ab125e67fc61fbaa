package lua

import (
	"slices"
	"strings"
)

// A part of a string shares its bytes, so it is not charged.

var gmatchFunction = NewFunction(gmatch)

var stringLibrary = []Field{
	{"byte", bytesOf}, {"char", char}, {"dump", Missing("string.dump")}, {"find", find}, {"format", format}, {"gfind", gmatchFunction},
	{"gmatch", gmatchFunction}, {"gsub", gsub}, {"len", stringLength}, {"lower", shiftCase('A', 'a')}, {"match", match}, {"rep", repeat},
	{"reverse", reverse}, {"sub", sub}, {"upper", shiftCase('a', 'A')},
}

// MissingError is why a thread was ended that has called a function by Missing. It is the name of the function.
type MissingError string

func (e MissingError) Error() string { return "there is no " + string(e) }

// Missing stands in for a function that the Lua of Redis has. It ends the thread: a program that could catch the error would continue to
// another result than in Redis.
func Missing(name string) *Function {
	return NewFunction(func(a Args) []Value {
		a.Abort(MissingError(name))
		return nil
	})
}

// position returns an argument that is a position in a string. One below 0 counts from the end.
func (a Args) position(i, otherwise int, s string) int {
	n := otherwise
	if a.At(i) != nil {
		n = int(Truncate(a.Number(i)))
	}
	if n < 0 {
		n += len(s) + 1
	}
	return max(n, 0)
}

// part returns the bytes from one position to another, as far as they exist.
func part(s string, first, last int) string {
	if first, last = max(first, 1), min(last, len(s)); first > last {
		return ""
	}
	return s[first-1 : last]
}

func stringLength(a Args) []Value { return Results(float64(len(a.Text(1)))) }

func sub(a Args) []Value {
	s := a.Text(1)
	a.Number(2)
	return Results(part(s, a.position(2, 1, s), a.position(3, -1, s)))
}

func bytesOf(a Args) []Value {
	s := a.Text(1)
	first := a.position(2, 1, s)
	s = part(s, first, a.position(3, first, s))
	if len(s)+len(a.Values) > maxNativeValues {
		a.Errorf("stack overflow (string slice too long)")
	}
	codes := make([]Value, len(s))
	for i := range codes {
		codes[i] = float64(s[i])
	}
	return codes
}

func char(a Args) []Value {
	b := Buffer{Thread: a.Thread}
	for i := range a.Values {
		code := a.Int(i + 1)
		a.Check(code >= 0 && code <= 255, i+1, "invalid value")
		b.Byte(byte(code))
	}
	return Results(b.String())
}

func repeat(a Args) []Value {
	s, times := a.Text(1), max(a.Int(2), 0)
	a.Charge(len(s) * times)
	return Results(strings.Repeat(s, times))
}

func reverse(a Args) []Value {
	b := Buffer{Thread: a.Thread}
	b.Write(a.Text(1))
	slices.Reverse(b.Bytes)
	return Results(b.String())
}

// shiftCase changes the 26 letters from one on. Other bytes stay, whether they are UTF-8 or not.
func shiftCase(from, to byte) func(Args) []Value {
	return func(a Args) []Value {
		b := Buffer{Thread: a.Thread}
		b.Write(a.Text(1))
		for i, c := range b.Bytes {
			if c-from < 26 {
				b.Bytes[i] = c - from + to
			}
		}
		return Results(b.String())
	}
}

func find(a Args) []Value {
	m := a.newMatcher()
	from := min(max(a.position(3, 1, m.subject)-1, 0), len(m.subject))
	if Truth(a.At(4)) || !strings.ContainsAny(m.pattern, "^$*+?.([%-") {
		word := a.Text(2)
		if start := a.indexOf(m.subject, word, from); start >= 0 {
			return Results(float64(start+1), float64(start+len(word)))
		}
	} else if start, end := m.search(from, m.takeAnchor()); start >= 0 {
		return append(Results(float64(start+1), float64(end)), m.captureValues()...)
	}
	return Results(nil)
}

// indexOf is strings.Index from a position on. That cannot be interrupted, and for a long word it can take quadratic time.
func (t *Thread) indexOf(s, word string, from int) int {
	for ; from+len(word) <= len(s); from++ {
		i := strings.Index(s[from:], word[:min(len(word), 16)])
		if i < 0 {
			t.Scan(len(s) - from)
			break
		}
		t.Scan(i + len(word))
		if from += i; strings.HasPrefix(s[from:], word) {
			return from
		}
	}
	return -1
}

func match(a Args) []Value {
	m := a.newMatcher()
	from := min(max(a.position(3, 1, m.subject)-1, 0), len(m.subject))
	if start, end := m.search(from, m.takeAnchor()); start >= 0 {
		return m.values(start, end)
	}
	return Results(nil)
}

func gmatch(a Args) []Value {
	m, from := a.newMatcher(), 0
	a.Charge(matcherBytes)
	return Results(&Function{usesItsThread: true, native: func(Args) []Value {
		start, end := m.search(from, false)
		if start < 0 {
			return nil
		}
		from = max(end, start+1)
		return m.values(start, end)
	}})
}

func gsub(a Args) []Value {
	m := a.newMatcher()
	most, with := a.OptionalInt(4, len(m.subject)+1), a.At(3)
	a.Check(isText(with) || TypeName(with) == "table" || TypeName(with) == "function", 3, "string/function/table expected")
	anchored, b := m.takeAnchor(), Buffer{Thread: a.Thread}
	replaced, copied := 0, 0
	for from := 0; replaced < most && !(anchored && replaced > 0); replaced++ {
		start, end := m.search(from, anchored)
		if start < 0 {
			break
		}
		b.Write(m.subject[copied:start])
		m.replace(&b, with, start, end)
		copied, from = end, max(end, start+1)
	}
	b.Write(m.subject[copied:])
	return Results(b.String(), float64(replaced))
}

// replace writes what stands for a match.
func (m *matcher) replace(b *Buffer, with Value, start, end int) {
	var v Value
	switch with.(type) {
	case *Table:
		v = m.Index(with, m.value(0, start, end))
	case *Function:
		v = m.callOne(with, m.values(start, end)...)
	default:
		template, _ := ToText(with)
		m.expand(b, template, start, end)
		return
	}
	if !Truth(v) {
		v = m.subject[start:end]
	}
	s, ok := ToText(v)
	if !ok {
		m.Errorf("invalid replacement value (a %s)", TypeName(v))
	}
	b.Write(s)
}

func (m *matcher) expand(b *Buffer, template string, start, end int) {
	for i := 0; i < len(template); i++ {
		if template[i] != '%' {
			b.Byte(template[i])
			continue
		}
		switch i++; {
		case !isDigit(at(template, i)):
			b.Byte(at(template, i))
		case template[i] == '0':
			b.Write(m.subject[start:end])
		default:
			b.Write(ToString(m.value(int(template[i]-'1'), start, end)))
		}
	}
}
