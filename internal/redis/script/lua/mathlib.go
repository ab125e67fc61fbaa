package lua

import (
	"math"
	"math/rand/v2"
)

// radiansPerDegree is rounded twice, as in C.
const radiansPerDegree = float64(math.Pi) / 180

var fmodFunction = NewFunction(ofTwo(math.Mod))

var mathLibrary = []Field{
	{"abs", func(a Args) []Value { return Results(math.Abs(a.Number(1))) }},
	{"acos", ofOneWithPlainNaN(acos)}, {"asin", ofOneWithPlainNaN(asin)}, {"atan2", ofTwo(atan2)}, {"atan", ofOne(func(x float64) float64 { return atan2(x, 1) })},
	{"ceil", ofOne(math.Ceil)}, {"cosh", ofOne(cosh)}, {"cos", ofOne(cos)}, {"deg", ofOne(func(x float64) float64 { return x / radiansPerDegree })},
	{"exp", ofOne(exp)}, {"floor", ofOne(math.Floor)}, {"fmod", fmodFunction}, {"frexp", frexp}, {"ldexp", ldexp},
	{"log10", ofOneWithPlainNaN(log10)}, {"log", ofOne(log)}, {"max", extreme(1)}, {"min", extreme(-1)}, {"modf", modf},
	{"pow", func(a Args) []Value { return Results(pow(a.Number(1), a.Number(2))) }},
	{"rad", ofOne(func(x float64) float64 { return x * radiansPerDegree })}, {"random", randomNumber}, {"randomseed", randomSeed},
	{"sinh", ofOne(sinh)}, {"sin", ofOne(sin)}, {"sqrt", ofOne(math.Sqrt)}, {"tanh", ofOne(tanh)}, {"tan", ofOne(tan)},
	{"pi", math.Pi}, {"huge", math.Inf(1)}, {"mod", fmodFunction},
}

func ofOne(f func(float64) float64) func(Args) []Value {
	return func(a Args) []Value {
		x := a.Number(1)
		return Results(withNaN(f(x), x, x))
	}
}

// ofOneWithPlainNaN is for the functions of the C library whose NaN has no sign.
func ofOneWithPlainNaN(f func(float64) float64) func(Args) []Value {
	return func(a Args) []Value {
		x := a.Number(1)
		return Results(withNaN(f(x), x, math.NaN()))
	}
}

func ofTwo(f func(x, y float64) float64) func(Args) []Value {
	return func(a Args) []Value {
		x, y := a.Number(1), a.Number(2)
		return Results(withNaN(f(x, y), x, y))
	}
}

func frexp(a Args) []Value {
	fraction, exponent := math.Frexp(a.Number(1))
	return Results(fraction, float64(exponent))
}

func ldexp(a Args) []Value { return Results(math.Ldexp(a.Number(1), a.Int(2))) }

func modf(a Args) []Value {
	x := a.Number(1)
	switch {
	case math.IsNaN(x):
		return Results(x, x)
	case math.IsInf(x, 0):
		return Results(x, math.Copysign(0, x))
	}
	return Results(math.Trunc(x), math.Copysign(x-math.Trunc(x), x))
}

// extreme returns math.max for the sign 1, and math.min for -1.
func extreme(sign float64) func(Args) []Value {
	return func(a Args) []Value {
		best := a.Number(1)
		for i := 2; i <= len(a.Values); i++ {
			if x := a.Number(i); sign*x > sign*best {
				best = x
			}
		}
		return Results(best)
	}
}

// random is the generator lrand48 of POSIX, which Redis uses. Until it is seeded, it begins anywhere.
type random struct {
	state  uint64
	seeded bool
}

// next returns a number from 0 to below 1.
func (r *random) next() float64 {
	if !r.seeded {
		*r = random{rand.Uint64(), true}
	}
	r.state = (r.state*0x5DEECE66D + 0xB) & (1<<48 - 1)
	return float64(r.state>>17%math.MaxInt32) / math.MaxInt32
}

func randomSeed(a Args) []Value {
	a.random = random{uint64(uint32(a.Int(1)))<<16 | 0x330E, true}
	return nil
}

func randomNumber(a Args) []Value {
	r, low := a.random.next(), 1
	switch len(a.Values) {
	case 0:
		return Results(r)
	case 1:
	case 2:
		low = a.Int(1)
	default:
		a.Errorf("wrong number of arguments")
	}
	high := a.Int(len(a.Values))
	a.Check(low <= high, len(a.Values), "interval is empty")
	return Results(math.Floor(r*float64(int32(high-low+1))) + float64(low))
}
