package engine

import (
	"math"
	"math/big"
	"strings"
)

// boundedIncrement is what INCREX is asked for.
type boundedIncrement struct {
	float            bool
	by, lower, upper *big.Float
	saturate         bool
	setting
	// ifPersistent leaves an expiry as it is.
	ifPersistent bool
}

// sumBits is enough for the exact sum of two whole numbers of 64 bits. So both kinds of numbers share one computation.
const sumBits = 65

// maxLongDouble is the greatest number that INCRBYFLOAT can store.
var maxLongDouble = new(big.Float).SetMantExp(new(big.Float).SetUint64(math.MaxUint64), maxExponent-floatBits)

func wholeNumber(n int) *big.Float { return new(big.Float).SetPrec(sumBits).SetInt64(int64(n)) }

// number reads a number of the kind that the command works with. An error calls it by a name.
func (b *boundedIncrement) number(text []byte, name string) *big.Float {
	if !b.float {
		return wholeNumber(atLeast(math.MinInt, text, "ERR "+name+" is not an integer or out of range"))
	}
	f, err := longDouble(text)
	require(err == nil, "ERR "+name+" is not a valid float")
	return f
}

func (c *call) boundedIncrement() *boundedIncrement {
	b, texts := &boundedIncrement{}, map[string][]byte{}
	for w := words(c.args[2:]); len(w) > 0; {
		switch option := strings.ToLower(string(w[0])); option {
		case "byint", "byfloat", "lbound", "ubound":
			require(texts[option] == nil, ErrSyntax)
			w.next()
			texts[option] = present(w.next())
		default:
			if !w.flag("saturate", &b.saturate) && !w.flag("enx", &b.ifPersistent) {
				b.expiryOption(&w, "persist")
			}
		}
	}
	require(texts["byint"] == nil || texts["byfloat"] == nil, ErrSyntax)
	require(!b.ifPersistent || b.unit != "persist", ErrSyntax)
	require(!b.ifPersistent || b.unit != "", "ERR ENX flag requires an expiration")
	b.by, b.lower, b.upper = wholeNumber(1), wholeNumber(math.MinInt), wholeNumber(math.MaxInt)
	if text := texts["byfloat"]; text != nil {
		b.float, b.lower, b.upper = true, new(big.Float).Neg(maxLongDouble), maxLongDouble
		b.by = b.number(text, "Increment")
		require(!b.by.IsInf(), "ERR BYFLOAT increment cannot be Infinity")
	}
	if text := texts["byint"]; text != nil {
		b.by = b.number(text, "Increment")
	}
	if text := texts["lbound"]; text != nil {
		b.lower = b.number(text, "LBOUND")
	}
	if text := texts["ubound"]; text != nil {
		b.upper = b.number(text, "UBOUND")
	}
	require(b.lower.Cmp(b.upper) <= 0, "ERR LBOUND can't be greater than UBOUND")
	return b
}

// apply returns the new number, or nil if that is out of bounds.
func (b *boundedIncrement) apply(old *big.Float) *big.Float {
	sum := new(big.Float).Add(old, b.by)
	switch {
	case sum.Cmp(b.lower) >= 0 && sum.Cmp(b.upper) <= 0:
		return sum
	case !b.saturate:
		return nil
	case sum.Cmp(b.lower) < 0:
		return b.lower
	}
	return b.upper
}

// reply returns the new number, and by how much it has changed.
func (b *boundedIncrement) reply(old, sum *big.Float) any {
	change := new(big.Float).Sub(sum, old)
	if b.float {
		require(fitsLongDouble(sum) && fitsLongDouble(change), "ERR applied increment would be Infinity")
		return []any{decimal(formatLongDouble(sum)), decimal(formatLongDouble(change))}
	}
	n, _ := sum.Int64()
	by, accuracy := change.Int64()
	require(accuracy == big.Exact, "ERR applied increment would overflow")
	return []any{n, by}
}

func fitsLongDouble(f *big.Float) bool { return new(big.Float).Abs(f).Cmp(maxLongDouble) <= 0 }

func increx(c *call) any {
	b := c.boundedIncrement()
	expiry, past := c.expiry(b.setting)
	row, text := c.text(c.args[1]), []byte("0")
	if row.Value != nil {
		text = row.Value
	}
	old := b.number(text, "value")
	require(!old.IsInf(), "ERR value cannot be Infinity")
	sum := b.apply(old)
	if sum == nil {
		return b.reply(old, old)
	}
	reply := b.reply(old, sum)
	if b.unit == "" || (b.ifPersistent && row.ExpiresAt != 0) {
		expiry, past = Keep, false
	}
	if past {
		getdel(c)
	} else {
		c.put(c.args[1], []byte(formatLongDouble(sum)), expiry)
	}
	return reply
}
