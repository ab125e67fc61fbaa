package lua

import (
	"math"
	"strconv"
	"strings"
)

// directive is what a % begins in string.format. It means what it does to printf of C, which differs from package fmt in many details.
type directive struct {
	flags string
	// precision is -1 if there is none.
	width, precision int
	verb             byte
}

func format(a Args) []Value {
	b := Buffer{Thread: a.Thread}
	for rest, arg := a.Text(1), 1; ; {
		plain, after, found := strings.Cut(rest, "%")
		if b.Write(plain); !found {
			return Results(b.String())
		}
		if at(after, 0) == '%' {
			b.Byte('%')
			rest = after[1:]
			continue
		}
		arg++
		a.Check(arg <= len(a.Values), arg, "no value")
		var d directive
		if d, rest = a.readDirective(after); d.verb == 'q' {
			quote(&b, a.Text(arg))
		} else {
			b.Write(d.apply(a, arg))
		}
	}
}

func (t *Thread) readDirective(s string) (d directive, rest string) {
	const flags = "-+ #0"
	rest = strings.TrimLeft(s, flags)
	if d.flags = s[:len(s)-len(rest)]; len(d.flags) > len(flags) {
		t.Errorf("invalid format (repeated flags)")
	}
	number := func() (n int) {
		digits := skip(rest, 0, isDigit)
		if digits > 2 {
			t.Errorf("invalid format (width or precision too long)")
		}
		n, _ = strconv.Atoi(rest[:digits]) // 0 without digits
		rest = rest[digits:]
		return n
	}
	if d.width, d.precision = number(), -1; at(rest, 0) == '.' {
		rest = rest[1:]
		d.precision = number()
	}
	d.verb = at(rest, 0)
	return d, rest[min(1, len(rest)):]
}

func (d directive) has(flag string) bool { return strings.Contains(d.flags, flag) }

func (d directive) apply(a Args, arg int) string {
	switch d.verb {
	case 'c':
		return CString(d.pad("", string([]byte{byte(truncate32(a.Number(arg)))}), false))
	case 'd', 'i':
		n := Truncate(a.Number(arg))
		return d.integer(d.sign(n < 0), strings.TrimPrefix(strconv.FormatInt(n, 10), "-"))
	case 'o', 'u', 'x':
		return d.unsigned(a.Number(arg))
	case 'X':
		return strings.ToUpper(d.unsigned(a.Number(arg)))
	case 'e', 'f', 'g':
		return d.float(a.Number(arg))
	case 'E', 'G':
		return strings.ToUpper(d.float(a.Number(arg)))
	case 's':
		s := a.Text(arg)
		if d.precision >= 0 {
			s = s[:min(len(s), d.precision)]
		} else if len(s) >= 100 { // Lua passes these by printf, with their zeros
			return s
		}
		return d.pad("", CString(s), false)
	}
	a.Errorf("invalid option '%%%s' to 'format'", CString(string([]byte{d.verb})))
	return ""
}

// truncate32 converts a number to an int of C directly. As in Truncate, what does not fit is the least one.
func truncate32(n float64) int32 {
	if !(math.Abs(n) < 1<<31) {
		return math.MinInt32
	}
	return int32(n)
}

// pad fills the width. If the directive asks for zeros and they are allowed, they go between the prefix and the text.
func (d directive) pad(prefix, text string, zeros bool) string {
	switch n := max(d.width-len(prefix)-len(text), 0); {
	case d.has("-"):
		return prefix + text + strings.Repeat(" ", n)
	case d.has("0") && zeros:
		return prefix + strings.Repeat("0", n) + text
	default:
		return strings.Repeat(" ", n) + prefix + text
	}
}

func (d directive) sign(negative bool) string {
	switch {
	case negative:
		return "-"
	case d.has("+"):
		return "+"
	case d.has(" "):
		return " "
	}
	return ""
}

func (d directive) integer(prefix, digits string) string {
	if digits == "0" && d.precision == 0 {
		digits = ""
	}
	digits = strings.Repeat("0", max(d.precision-len(digits), 0)) + digits
	if d.verb == 'o' && d.has("#") && at(digits, 0) != '0' {
		digits = "0" + digits
	}
	return d.pad(prefix, digits, d.precision < 0)
}

func (d directive) unsigned(x float64) string {
	n := uint64(Truncate(x))
	if x >= 1<<63 {
		n = uint64(Truncate(x-(1<<63))) ^ 1<<63
	}
	switch {
	case d.verb == 'o':
		return d.integer("", strconv.FormatUint(n, 8))
	case d.verb == 'u':
		return d.integer("", strconv.FormatUint(n, 10))
	case d.has("#") && n != 0:
		return d.integer("0x", strconv.FormatUint(n, 16))
	}
	return d.integer("", strconv.FormatUint(n, 16))
}

func (d directive) float(x float64) string {
	sign, verb, precision := d.sign(math.Signbit(x)), d.verb|0x20, d.precision
	if x = math.Abs(x); math.IsInf(x, 0) || math.IsNaN(x) {
		return d.pad(sign, FormatNumber(x, 1), false)
	}
	if precision < 0 {
		precision = 6
	}
	if verb == 'g' && d.has("#") { // it keeps zeros at the end, which the other two verbs do
		verb, precision = 'e', max(precision-1, 0)
		_, power, _ := strings.Cut(strconv.FormatFloat(x, verb, precision, 64), "e")
		if n, _ := strconv.Atoi(power); n >= -4 && n <= precision {
			verb, precision = 'f', precision-n
		}
	}
	text := strconv.FormatFloat(x, verb, precision, 64)
	if end := skip(text, 0, isDigit); d.has("#") && at(text, end) != '.' {
		text = text[:end] + "." + text[end:]
	}
	return d.pad(sign, text, true)
}

// quote writes a string as Lua would read it.
func quote(b *Buffer, s string) {
	b.Byte('"')
	for _, c := range []byte(s) {
		switch c {
		case '\r':
			b.Write(`\r`)
		case 0:
			b.Write(`\000`)
		case '"', '\\', '\n':
			b.Byte('\\')
			fallthrough
		default:
			b.Byte(c)
		}
	}
	b.Byte('"')
}
