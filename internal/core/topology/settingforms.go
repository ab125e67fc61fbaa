package topology

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/kvasirdb/kvasir/internal/core/parse"
)

// form is how the values of a setting are written as text, and which values are possible.
type form struct {
	write func(reflect.Value) string
	read  func(text string, to reflect.Value) error
	valid func(reflect.Value) bool
	// want describes the valid values.
	want string
	// onOff is set if off is one of the values. Then false stands for off, and true for on.
	onOff bool
}

// formOf makes a form of functions for a type that the type of the setting can be converted to.
func formOf[T any](write func(T) string, read func(string) (T, error), valid func(T) bool, want string) form {
	value := func(v reflect.Value) T { return v.Convert(reflect.TypeFor[T]()).Interface().(T) }
	return form{
		write: func(v reflect.Value) string { return write(value(v)) },
		read: func(text string, to reflect.Value) error {
			v, err := read(text)
			if err == nil {
				to.Set(reflect.ValueOf(v).Convert(to.Type()))
			}
			return err
		},
		valid: func(v reflect.Value) bool { return valid(value(v)) },
		want:  want,
	}
}

// withBooleans returns a form that also reads true and false.
func (f form) withBooleans() form {
	read := f.read
	f.read = func(text string, to reflect.Value) error { return read(parse.OnOff(text), to) }
	f.onOff = true
	return f
}

// anything is valid.
func anything[T any](T) bool { return true }

// Forms of settings that are not checked, or not on their own.
var (
	anySpan  = formOf(writeSpan, readSpan, anything, "")
	anyCount = formOf(writeCount, readCount, anything, "")
	anySize  = formOf(writeSize, parse.Size, anything, "")
	words    = formOf(writeWords, readWords, anything, "")
)

// span is a duration of whole milliseconds, count a whole number, size a number of bytes, and share is
// written in percent. want describes the limits.

func span(least time.Duration, want string) form {
	return formOf(writeSpan, readSpan, func(d time.Duration) bool { return d >= least }, want)
}

func count(least int64, want string) form {
	return formOf(writeCount, readCount, func(n int64) bool { return n >= least }, want)
}

func size(least, most int64, want string) form {
	return formOf(writeSize, parse.Size, func(n int64) bool { return n >= least && n <= most }, want)
}

func share(least, most float64, want string) form {
	return formOf(writePart, parse.Share, func(f float64) bool { return f >= least && f <= most }, want)
}

// target is a number above 0, or 0 if it is off.
func target(write func(float64) string, read func(string) (float64, error)) form {
	return formOf(func(f float64) string {
		if f == 0 {
			return off
		}
		return write(f)
	}, func(s string) (float64, error) {
		if s == off {
			return 0, nil
		}
		f, err := read(s)
		switch {
		case err != nil:
			return 0, fmt.Errorf("%w, or %s", err, off)
		case f == 0:
			return 0, fmt.Errorf("a target of 0 is not possible: write more, or %s", off)
		}
		return f, nil
	}, anything, "").withBooleans()
}

// choice is one of several values.
func choice[T comparable](want string, all ...T) form {
	write := func(v T) string { return fmt.Sprint(v) }
	f := formOf(write, func(s string) (none T, _ error) {
		var names []string
		for _, v := range all {
			if write(v) == s {
				return v, nil
			}
			names = append(names, write(v))
		}
		return none, fmt.Errorf("write %s", strings.Join(names, " or "))
	}, func(v T) bool { return slices.Contains(all, v) }, want)
	if slices.ContainsFunc(all, func(v T) bool { return write(v) == off }) {
		return f.withBooleans()
	}
	return f
}

func writeSpan(d time.Duration) string {
	s := d.String()
	if strings.HasSuffix(s, "m0s") {
		s = strings.TrimSuffix(s, "0s")
	}
	if strings.HasSuffix(s, "h0m") {
		s = strings.TrimSuffix(s, "0m")
	}
	return s
}

// longest is the longest duration that can be set.
const longest = 10 * 365 * 24 * time.Hour

func readSpan(s string) (time.Duration, error) {
	d, err := parse.Duration(s)
	if err == nil && (d%time.Millisecond != 0 || d < 0 || d > longest) {
		err = fmt.Errorf("write whole milliseconds, at most %s", writeSpan(longest))
	}
	return d, err
}

func writeCount(n int64) string { return strconv.FormatInt(n, 10) }

func readCount(s string) (int64, error) {
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil || n < 0 || n > math.MaxUint32 {
		return 0, fmt.Errorf("write a whole number, 0 to %d", uint32(math.MaxUint32))
	}
	return n, nil
}

// units of sizes. Each is 1024 times the previous one.
var units = []string{"", "KiB", "MiB", "GiB"}

func writeSize(n int64) string {
	unit := 0
	for n != 0 && n%1024 == 0 && unit+1 < len(units) {
		n, unit = n/1024, unit+1
	}
	return strconv.FormatInt(n, 10) + units[unit]
}

// empty is how an empty text is written.
const empty = "-"

func writeWords(s string) string { return cmp.Or(s, empty) }

func readWords(s string) (string, error) {
	if s == empty {
		return "", nil
	}
	if strings.ContainsFunc(s, unicode.IsControl) {
		return "", errors.New("write one line of text")
	}
	return s, nil
}

// writePart writes a share in percent. It moves the decimal point in the text, so that the result
// is exact.
func writePart(f float64) string {
	whole, rest, _ := strings.Cut(strconv.FormatFloat(f, 'f', -1, 64), ".")
	rest += strings.Repeat("0", max(0, 2-len(rest)))
	whole, rest = strings.TrimLeft(whole+rest[:2], "0"), rest[2:]
	if rest != "" {
		rest = "." + rest
	}
	return cmp.Or(whole, "0") + rest + "%"
}

func writeNumber(f float64) string { return strconv.FormatFloat(f, 'f', -1, 64) }

// readNumber reads a number of digits and a point.
func readNumber(s string) (float64, error) {
	f, err := strconv.ParseFloat(s, 64)
	if err != nil || strings.Trim(s, "0123456789.") != "" {
		return 0, errors.New("write a number, such as 20000")
	}
	return f, nil
}

// off is the text of a target that is ignored.
const off = "off"
