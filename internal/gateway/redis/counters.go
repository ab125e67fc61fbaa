package redis

import (
	"errors"
	"math"
	"math/big"
	"strings"

	"github.com/kvasirdb/kvasir/client"
)

// incr serves INCR, DECR, INCRBY and DECRBY.
func incr(c *call) {
	name, by := c.def.name, int64(1)
	if strings.HasSuffix(name, "by") {
		var ok bool
		if by, ok = integer(c.args[2]); !ok {
			c.refuse(errNotAnInteger)
			return
		}
	}
	if name[0] == 'd' {
		if by == math.MinInt64 {
			c.refuse("ERR decrement would overflow")
			return
		}
		by = -by
	}
	if !c.conditional() {
		return
	}
	c.numberOr(c.add(c.args[1], by))
}

// floatBits is the precision of Redis' numbers: that of a long double on its most common machines.
const floatBits = 64

var errFloat = errors.New(errNotAFloat)

// Bounds of such numbers: of their text, and of their exponent to the base 2.
const (
	maxFloatText = 5 << 10
	maxExponent  = 1 << 14
)

// float reads a number as Redis does.
func float(text []byte) (*big.Float, error) {
	digits := strings.ToLower(strings.TrimLeft(string(text[:min(len(text), 1)]), "+-") + string(text[min(len(text), 1):]))
	base := 10
	switch {
	case digits == "inf", digits == "infinity":
		return new(big.Float).SetInf(text[0] == '-'), nil
	case strings.HasPrefix(digits, "0x"):
		base = 0
	}
	if len(text) > maxFloatText || strings.Contains(digits, "_") {
		return nil, errFloat
	}
	f, _, err := big.ParseFloat(string(text), base, floatBits, big.ToNearestEven)
	if err != nil || f.IsInf() || f.Sign() != 0 && (f.MantExp(nil) > maxExponent || f.MantExp(nil) < -maxExponent) {
		return nil, errFloat
	}
	return f, nil
}

var errNotFinite = errors.New("ERR increment would produce NaN or Infinity")

func incrbyfloat(c *call) {
	by, err := float(c.args[2])
	if err != nil {
		c.refuse(err.Error())
		return
	}
	if !c.conditional() {
		return
	}
	text := ""
	err = c.edit(c.args[1], func(old *client.Record) (edit, error) {
		sum := new(big.Float).SetPrec(floatBits)
		if old != nil {
			n, err := float(old.Value)
			if err != nil {
				return edit{}, err
			}
			sum.Set(n)
		}
		if by.IsInf() || sum.IsInf() {
			return edit{}, errNotFinite
		}
		text = decimal(sum.Add(sum, by))
		return edit{puts, []byte(text), client.KeepTTL}, nil
	})
	switch {
	case errors.Is(err, errFloat), errors.Is(err, errNotFinite):
		c.refuse(err.Error())
	case err != nil:
		c.fail(err)
	default:
		c.text(text)
	}
}

// decimal writes a number with up to 17 places and without zeros at the end.
func decimal(f *big.Float) string {
	s := f.Text('f', 17)
	s = strings.TrimSuffix(strings.TrimRight(s, "0"), ".")
	if s == "-0" {
		return "0"
	}
	return s
}
