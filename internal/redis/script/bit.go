package script

import (
	"fmt"
	"math"
	"math/bits"
	"strings"

	"github.com/kvasirdb/kvasir/internal/redis/script/lua"
)

// bitLibrary is LuaBitOp: operations on 32 bits, whose results have a sign.
var bitLibrary = []lua.Field{
	{Name: "tobit", Value: unary(func(x uint32) uint32 { return x })},
	{Name: "bnot", Value: unary(func(x uint32) uint32 { return ^x })},
	{Name: "band", Value: fold(func(x, y uint32) uint32 { return x & y })},
	{Name: "bor", Value: fold(func(x, y uint32) uint32 { return x | y })},
	{Name: "bxor", Value: fold(func(x, y uint32) uint32 { return x ^ y })},
	{Name: "lshift", Value: shift(func(x uint32, n int) uint32 { return x << n })},
	{Name: "rshift", Value: shift(func(x uint32, n int) uint32 { return x >> n })},
	{Name: "arshift", Value: shift(func(x uint32, n int) uint32 { return uint32(int32(x) >> n) })},
	{Name: "rol", Value: shift(bits.RotateLeft32)},
	{Name: "ror", Value: shift(func(x uint32, n int) uint32 { return bits.RotateLeft32(x, -n) })},
	{Name: "bswap", Value: unary(bits.ReverseBytes32)},
	{Name: "tohex", Value: toHex},
}

// bitsOf returns an argument as LuaBitOp does: adding 2^52 + 2^51 rounds it, and moves it to the low bits of the mantissa.
func bitsOf(a lua.Args, i int) uint32 {
	n := a.Number(i)
	if math.IsNaN(n) {
		return 0
	}
	return uint32(math.Float64bits(n + (1<<52 + 1<<51)))
}

func signed(x uint32) []lua.Value { return lua.Results(float64(int32(x))) }

func unary(f func(uint32) uint32) func(lua.Args) []lua.Value {
	return func(a lua.Args) []lua.Value { return signed(f(bitsOf(a, 1))) }
}

func fold(f func(x, y uint32) uint32) func(lua.Args) []lua.Value {
	return func(a lua.Args) []lua.Value {
		x := bitsOf(a, 1)
		for i := len(a.Values); i > 1; i-- {
			x = f(x, bitsOf(a, i))
		}
		return signed(x)
	}
}

func shift(f func(x uint32, n int) uint32) func(lua.Args) []lua.Value {
	return func(a lua.Args) []lua.Value { return signed(f(bitsOf(a, 1), int(bitsOf(a, 2)&31))) }
}

func toHex(a lua.Args) []lua.Value {
	text, digits := fmt.Sprintf("%08x", bitsOf(a, 1)), 8
	if len(a.Values) > 1 {
		digits = int(int32(bitsOf(a, 2)))
	}
	if digits < 0 {
		text, digits = strings.ToUpper(text), -digits
	}
	a.Charge(len(text))
	return lua.Results(text[max(8-digits, 0):])
}
