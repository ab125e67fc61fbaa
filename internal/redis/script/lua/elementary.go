package lua

import "math"

// The functions of package math are often off in their last digits, where those of the C library nearly always have the nearest number.
// Scripts show that, since redis.call passes 17 digits: 1.1^10 would be stored as another value. So these functions compute with twice the
// precision and round once. They leave special cases to package math.

// wide is a number in double-double arithmetic: the sum of two, of which low is below the last digit of high.
type wide struct{ high, low float64 }

func exactSum(a, b float64) wide {
	sum := a + b
	fromB := sum - a
	return wide{sum, (a - (sum - fromB)) + (b - fromB)}
}

func exactProduct(a, b float64) wide {
	product := float64(a * b)
	return wide{product, math.FMA(a, b, -product)}
}

func (a wide) plus(b wide) wide {
	high, low := exactSum(a.high, b.high), exactSum(a.low, b.low)
	high = exactSum(high.high, high.low+low.high)
	return exactSum(high.high, high.low+low.low)
}

func (a wide) negated() wide     { return wide{-a.high, -a.low} }
func (a wide) minus(b wide) wide { return a.plus(b.negated()) }

func (a wide) times(b wide) wide {
	p := exactProduct(a.high, b.high)
	return exactSum(p.high, p.low+(a.high*b.low+a.low*b.high))
}

func (a wide) over(b wide) wide {
	q := a.high / b.high
	return exactSum(q, a.minus(b.times(wide{q, 0})).high/b.high)
}

var (
	one = wide{1, 0}
	ln2 = wide{math.Ln2, 2.3190468138462996e-17}
	// halfPi has three parts, so that subtracting a large multiple of it leaves enough digits.
	halfPi = [3]float64{math.Pi / 2, 6.123233995736766e-17, -1.4973849048591698e-33}
)

// negligible reports whether a term no longer matters for the sum of a series.
func negligible(term, sum wide) bool { return !(math.Abs(term.high) > 0x1p-90*math.Abs(sum.high)) }

// taylor sums a series in which each term is the one before it times x, divided by the next so many integers above n.
func taylor(first, x wide, n float64, integers int) wide {
	sum := first
	for term := first; !negligible(term, sum); sum = sum.plus(term) {
		divisor := 1.0
		for range integers {
			n++
			divisor *= n
		}
		term = term.times(x).over(wide{divisor, 0})
	}
	return sum
}

func wideExp(x wide) float64 {
	k := math.Round(x.high / math.Ln2)
	return math.Ldexp(taylor(one, x.minus(ln2.times(wide{k, 0})), 0, 1).high, int(k))
}

// wideLog sums the series of 2 atanh((m-1)/(m+1)) for the mantissa m.
func wideLog(x float64) wide {
	m, k := math.Frexp(x)
	if m < math.Sqrt2/2 {
		m, k = 2*m, k-1
	}
	power := wide{m - 1, 0}.over(exactSum(m, 1))
	square, sum := power.times(power), power
	for n := 3.0; !negligible(power, sum); n += 2 {
		power = power.times(square)
		sum = sum.plus(power.over(wide{n, 0}))
	}
	return sum.plus(sum).plus(ln2.times(wide{float64(k), 0}))
}

// ordinary reports whether a number is neither 0 nor infinite nor NaN.
func ordinary(x float64) bool { return x != 0 && x-x == 0 }

// beyondExp is an argument for which exp is certainly infinite.
const beyondExp = 800

func exp(x float64) float64 {
	if !(math.Abs(x) < beyondExp) {
		return math.Exp(x)
	}
	return wideExp(wide{x, 0})
}

func log(x float64) float64 {
	if x < 0 || !ordinary(x) {
		return math.Log(x)
	}
	return wideLog(x).high
}

func pow(x, y float64) float64 {
	rough, whole := math.Pow(x, y), y == math.Trunc(y)
	switch {
	case math.IsNaN(x) && whole && math.Abs(math.Mod(y, 2)) == 1:
		return math.Abs(x)
	case !ordinary(x) || !ordinary(y) || math.IsNaN(rough):
		return withNaN(rough, x, y)
	case whole && y > 0 && x == math.Trunc(x) && math.Abs(rough) < 1<<53: // it is exact
		return rough
	}
	power := wideLog(math.Abs(x)).times(wide{y, 0})
	if !(math.Abs(power.high) < beyondExp) {
		return rough
	}
	return math.Copysign(wideExp(power), rough)
}

// reducible reports whether wideSinCos works for an angle.
func reducible(x float64) bool { return x != 0 && math.Abs(x) < 1<<50 }

func wideSinCos(x float64) (sin, cos wide) {
	quarters, rest := math.Round(x/halfPi[0]), wide{x, 0}
	for _, part := range halfPi {
		rest = rest.minus(exactProduct(quarters, part))
	}
	factor := rest.times(rest).negated()
	sin, cos = taylor(rest, factor, 1, 2), taylor(one, factor, 0, 2)
	for range int64(quarters) & 3 {
		sin, cos = cos, sin.negated()
	}
	return sin, cos
}

func sin(x float64) float64 {
	if !reducible(x) {
		return math.Sin(x)
	}
	s, _ := wideSinCos(x)
	return s.high
}

func cos(x float64) float64 {
	if !reducible(x) {
		return math.Cos(x)
	}
	_, c := wideSinCos(x)
	return c.high
}

func tan(x float64) float64 {
	if !reducible(x) {
		return math.Tan(x)
	}
	s, c := wideSinCos(x)
	return s.over(c).high
}

// angle improves the angle of a point by a step of Newton's method.
func angle(y, x wide) float64 {
	rough := math.Atan2(y.high, x.high)
	if !ordinary(rough) || !ordinary(x.high) || !ordinary(y.high) {
		return rough
	}
	s, c := wideSinCos(rough)
	return math.Copysign(rough+y.times(c).minus(x.times(s)).high/(x.high*c.high+y.high*s.high), y.high)
}

func atan2(y, x float64) float64 { return angle(wide{y, 0}, wide{x, 0}) }

// otherLeg returns the square root of 1 - x².
func otherLeg(x float64) wide {
	square := one.minus(exactProduct(x, x))
	root := math.Sqrt(square.high)
	if root == 0 {
		return wide{}
	}
	return exactSum(root, square.minus(exactProduct(root, root)).high/(2*root))
}

func asin(x float64) float64 { return angle(wide{x, 0}, otherLeg(x)) }
func acos(x float64) float64 { return angle(otherLeg(x), wide{x, 0}) }

// The C library does not have the nearest number for the remaining functions, so they use the same identities as it does. The
// conversions forbid fused multiplications.

func log10(x float64) float64 {
	if x < 0 || !ordinary(x) {
		return math.Log10(x)
	}
	const high, low = 3.01029995663611771306e-01, 3.69423907715893078616e-13 // of log10(2)
	m, k := math.Frexp(x)
	if k > 0 {
		m, k = 2*m, k-1
	}
	return float64(float64(k)*low) + float64(math.Log10E*log(m)) + float64(float64(k)*high)
}

// halfExp is sinh and cosh of a large number.
func halfExp(x float64) float64 {
	if e := exp(x); !math.IsInf(e, 0) {
		return e / 2
	}
	return exp(x/2) / 2 * exp(x/2)
}

// largeForHyperbolic is from where on exp(-x) no longer counts beside exp(x).
const largeForHyperbolic = 22

func sinh(x float64) float64 {
	switch size, e := math.Abs(x), math.Expm1(math.Abs(x)); {
	case size < 0x1p-28:
		return x
	case size < 1:
		return math.Copysign((2*e-e*e/(e+1))/2, x)
	case size < largeForHyperbolic:
		return math.Copysign((e+e/(e+1))/2, x)
	default:
		return math.Copysign(halfExp(size), x)
	}
}

func cosh(x float64) float64 {
	switch size := math.Abs(x); {
	case size < math.Ln2/2:
		e := math.Expm1(size)
		return 1 + e*e/(2*(1+e))
	case size < largeForHyperbolic:
		e := exp(size)
		return e/2 + 0.5/e
	default:
		return halfExp(size)
	}
}

func tanh(x float64) float64 {
	switch size := math.Abs(x); {
	case size < 1:
		e := math.Expm1(-2 * size)
		return math.Copysign(e/(e+2), x)
	default:
		return math.Copysign(1-2/(math.Expm1(2*size)+2), x)
	}
}
