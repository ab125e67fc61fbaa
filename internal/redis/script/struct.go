package script

import (
	"cmp"
	"encoding/binary"
	"math"
	"math/bits"
	"slices"
	"strconv"
	"strings"

	"github.com/kvasirdb/kvasir/internal/redis/script/lua"
)

// structLibrary is Roberto Ierusalimschy's struct, with the sizes and the byte order of x86-64.
var structLibrary = []lua.Field{{Name: "pack", Value: structPack}, {Name: "unpack", Value: structUnpack}, {Name: "size", Value: structSize}}

const (
	maxIntegerBytes = 32
	maxAlignment    = 8
)

// layout reads a format. After next, it describes a field.
type layout struct {
	lua.Args
	format    string
	big       bool
	alignment int
	kind      byte
	size      int
}

func layoutOf(a lua.Args) *layout {
	return &layout{Args: a, format: lua.CString(a.Text(1)), alignment: 1}
}

// digits reads the number that may follow an option.
func (l *layout) digits(otherwise int) int {
	rest := strings.TrimLeft(l.format, "0123456789")
	if len(rest) == len(l.format) {
		return otherwise
	}
	n, err := strconv.ParseInt(l.format[:len(l.format)-len(rest)], 10, 32)
	if l.Scan(len(l.format) - len(rest)); err != nil {
		l.Errorf("integral size overflow")
	}
	l.format = rest
	return int(n)
}

var fixedSizes = map[byte]int{'b': 1, 'B': 1, 'x': 1, 'h': 2, 'H': 2, 'f': 4, 'l': 8, 'L': 8, 'T': 8, 'd': 8, 's': 0}

func (l *layout) next() (found bool) {
	for l.format != "" && !found {
		l.Step(1)
		switch l.kind, l.format = l.format[0], l.format[1:]; l.kind {
		case ' ':
		case '<', '>':
			l.big = l.kind == '>'
		case '!':
			if l.alignment = l.digits(maxAlignment); bits.OnesCount(uint(l.alignment)) != 1 {
				l.Errorf("alignment %d is not a power of 2", l.alignment)
			}
		case 'c':
			l.size, found = l.digits(1), true
		case 'i', 'I':
			if l.size, found = l.digits(4), true; l.size > maxIntegerBytes {
				l.Errorf("integral size %d is larger than limit of %d", l.size, maxIntegerBytes)
			}
		default:
			l.size, found = fixedSizes[l.kind]
			l.Check(found, 1, "invalid format option '"+string([]byte{l.kind})+"'")
		}
	}
	return found
}

// padding returns how many bytes precede the field at an offset.
func (l *layout) padding(offset int) int {
	if l.size == 0 || l.kind == 'c' {
		return 0
	}
	unit := min(l.size, l.alignment)
	return (unit - offset&(unit-1)) & (unit - 1)
}

func (l *layout) encode(f float64) string {
	n := uint64(lua.Truncate(f))
	switch {
	case l.kind == 'f':
		n = uint64(math.Float32bits(float32(f)))
	case l.kind == 'd':
		n = math.Float64bits(f)
	case f >= 1<<63:
		n ^= uint64(lua.Truncate(f - 1<<63))
	}
	b := binary.LittleEndian.AppendUint64(make([]byte, 0, maxIntegerBytes), n)[:l.size]
	if l.big {
		slices.Reverse(b)
	}
	return string(b)
}

func (l *layout) decode(b []byte) float64 {
	if !l.big {
		slices.Reverse(b)
	}
	switch n := bigEndian(b); {
	case l.kind == 'f':
		return float64(math.Float32frombits(uint32(n)))
	case l.kind == 'd':
		return math.Float64frombits(n)
	case l.kind >= 'a':
		return withSign(n, l.size)
	default:
		return float64(n)
	}
}

func structPack(a lua.Args) []lua.Value {
	out := lua.Buffer{Thread: a.Thread}
	l := layoutOf(a)
	a.Values = append(slices.Clip(a.Values), nil) // errors say that a missing argument is nil
	for i := 2; l.next(); i++ {
		switch out.Write(strings.Repeat("\x00", l.padding(len(out.Bytes)))); l.kind {
		case 'x':
			out.Byte(0)
			i--
		case 's':
			out.Write(a.Text(i), "\x00")
		case 'c':
			text := a.Text(i)
			a.Check(len(text) >= l.size, i+1, "string too short")
			out.Write(text[:cmp.Or(l.size, len(text))])
		default:
			out.Write(l.encode(a.Number(i)))
		}
	}
	return lua.Results(out.String())
}

func structUnpack(a lua.Args) (values []lua.Value) {
	l, data, at := layoutOf(a), a.Text(2), a.OptionalInt(3, 1)-1
	a.Check(at != -1, 3, "offset must be 1 or greater")
	for ; l.next(); at += l.size {
		if at += l.padding(at); l.kind == 'c' && l.size == 0 {
			size, known := a.ToNumber(lua.Args{Values: values}.At(max(len(values), 1)))
			if !known {
				a.Errorf("format 'c0' needs a previous size")
			}
			l.size, values = int(lua.Truncate(size)), values[:len(values)-1]
		}
		a.Check(at >= 0 && l.size >= 0 && l.size <= len(data)-at, 2, "data string too short")
		switch a.Charge(argumentBytes); l.kind {
		case 'x':
		case 'c':
			values = append(values, data[at:][:l.size])
		case 's':
			text, _, ended := strings.Cut(data[at:], "\x00")
			if a.Scan(len(text)); !ended {
				a.Errorf("unfinished string in data")
			}
			values, l.size = append(values, text), len(text)+1
		default:
			values = append(values, l.decode([]byte(data[at:][:l.size])))
		}
	}
	return append(values, float64(at+1))
}

func structSize(a lua.Args) []lua.Value {
	size := 0
	for l := layoutOf(a); l.next(); size += l.padding(size) + l.size {
		a.Check(l.kind != 's', 1, "option 's' has no fixed size")
		a.Check(l.kind != 'c' || l.size > 0, 1, "option 'c0' has no fixed size")
	}
	return lua.Results(float64(size))
}
