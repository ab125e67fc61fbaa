package script

import (
	"encoding/binary"
	"math"
	"math/bits"

	"github.com/kvasirdb/kvasir/internal/redis/script/lua"
)

// msgpackLibrary is lua-cmsgpack: MessagePack without the types bin and ext. A general library could not charge the script for its memory.
var msgpackLibrary = []lua.Field{
	{Name: "pack", Value: msgpackPack},
	{Name: "unpack", Value: func(a lua.Args) []lua.Value { return msgpackUnpack(a, 0, 0) }},
	{Name: "unpack_one", Value: func(a lua.Args) []lua.Value { return msgpackUnpack(a, 1, a.OptionalInt(2, 0)) }},
	{Name: "unpack_limit", Value: func(a lua.Args) []lua.Value { return msgpackUnpack(a, a.Int(2), a.OptionalInt(3, 0)) }},
}

// The first bytes of values. Wider forms follow those with a width in their names.
const (
	mpFixMap, mpFixArray, mpFixString = 0x80, 0x90, 0xa0
	mpNil, mpFalse, mpTrue            = 0xc0, 0xc2, 0xc3
	mpFloat32, mpUint8, mpInt8        = 0xca, 0xcc, 0xd0
	mpString8, mpArray16, mpMap16     = 0xd9, 0xdc, 0xde
	mpNegative                        = 0xe0

	// Tables within msgpackDepth others are packed as nil.
	msgpackDepth = 16
	// msgpackFrameBytes is about how much stack a level of unpacking takes.
	msgpackFrameBytes = 512
)

type packer struct{ lua.Buffer }

func msgpackPack(a lua.Args) []lua.Value {
	a.Check(len(a.Values) > 0, 0, "MessagePack pack needs input.")
	p := packer{lua.Buffer{Thread: a.Thread}}
	for _, v := range a.Values {
		p.value(v, 0)
	}
	return lua.Results(p.String())
}

// sized writes a number of some bits in the narrowest form from a code on, which has so many bytes.
func (p *packer) sized(code byte, size int, n uint64, bits int) {
	for 8*size < bits {
		code, size = code+1, 2*size
	}
	p.Byte(code)
	p.Write(string(binary.BigEndian.AppendUint64(nil, n)[8-size:]))
}

// count writes a number within the byte fixed if it is below a limit, and else as sized does.
func (p *packer) count(n int, fixed byte, limit int, code byte, size int) {
	if n < limit {
		p.Byte(fixed | byte(n))
	} else {
		p.sized(code, size, uint64(n), bits.Len(uint(n)))
	}
}

func (p *packer) value(v lua.Value, depth int) {
	p.Thread.Step(1)
	switch table, _ := v.(*lua.Table); {
	case table != nil && depth < msgpackDepth:
		p.table(table, depth+1)
	case v == true:
		p.Byte(mpTrue)
	case v == false:
		p.Byte(mpFalse)
	case lua.TypeName(v) == "number":
		p.number(v.(float64))
	case lua.TypeName(v) == "string":
		p.count(len(v.(string)), mpFixString, 32, mpString8, 1)
		p.Write(v.(string))
	default:
		p.Byte(mpNil)
	}
}

func (p *packer) number(f float64) {
	switch n := lua.Truncate(f); {
	case float64(n) != f && float64(float32(f)) == f:
		p.sized(mpFloat32, 4, uint64(math.Float32bits(float32(f))), 32)
	case float64(n) != f:
		p.sized(mpFloat32, 4, math.Float64bits(f), 64)
	case n >= 0:
		p.count(int(n), 0, mpFixMap, mpUint8, 1)
	case n >= -32:
		p.Byte(byte(n))
	default:
		p.sized(mpInt8, 1, uint64(n), 1+bits.Len64(uint64(^n)))
	}
}

func (p *packer) table(table *lua.Table, depth int) {
	t, n := p.Thread, 0
	for range t.Pairs(table) {
		n++
	}
	if n == t.SequenceLength(table) {
		p.count(n, mpFixArray, 16, mpArray16, 2)
		for i := range n {
			p.value(t.Element(table, i+1), depth)
		}
		return
	}
	p.count(n, mpFixMap, 16, mpMap16, 2)
	for key, value := range t.Pairs(table) {
		p.value(key, depth)
		p.value(value, depth)
	}
}

type unpacker struct {
	*lua.Thread
	rest string
}

// msgpackUnpack returns all values if limit and offset are 0. Otherwise its first result is the next offset, or -1 at the end.
func msgpackUnpack(a lua.Args, limit, offset int) (values []lua.Value) {
	text, all := a.Text(1), limit == 0 && offset == 0
	if offset < 0 || limit < 0 {
		a.Errorf("Invalid request to unpack with offset of %d and limit of %d.", offset, len(text))
	} else if offset > len(text) {
		a.Errorf("Start offset %d greater than input length %d.", offset, len(text))
	}
	u := unpacker{a.Thread, text[offset:]}
	for u.rest != "" && (all || len(values) < limit) {
		a.Charge(argumentBytes)
		values = append(values, u.value())
	}
	if all {
		return values
	}
	if offset = len(text) - len(u.rest); u.rest == "" {
		offset = -1
	}
	return append(lua.Results(float64(offset)), values...)
}

func (u *unpacker) take(n uint64) (part string) {
	if n > uint64(len(u.rest)) {
		u.Errorf("Missing bytes in input.")
	}
	part, u.rest = u.rest[:n], u.rest[n:]
	return part
}

func bigEndian(b []byte) (n uint64) {
	for _, digit := range b {
		n = n<<8 | uint64(digit)
	}
	return n
}

// withSign returns the number of some bytes in two's complement.
func withSign(n uint64, size int) float64 {
	spare := max(64-8*size, 0)
	return float64(int64(n<<spare) >> spare)
}

func (u *unpacker) number(size uint64) uint64 { return bigEndian([]byte(u.take(size))) }

func (u *unpacker) value() lua.Value {
	u.Step(1)
	switch code := u.number(1); {
	case code < mpFixMap || code >= mpNegative:
		return withSign(code, 1)
	case code < mpFixString:
		return u.table(code&0xf, code < mpFixArray)
	case code < mpNil:
		return u.take(code - mpFixString)
	case code == mpFalse || code == mpTrue:
		return code == mpTrue
	case code == mpFloat32:
		return float64(math.Float32frombits(uint32(u.number(4))))
	case code == mpFloat32+1:
		return math.Float64frombits(u.number(8))
	case code >= mpUint8 && code < mpInt8:
		return withSign(u.number(1<<(code-mpUint8)), 8)
	case code >= mpInt8 && code < mpInt8+4:
		return withSign(u.number(1<<(code-mpInt8)), 1<<(code-mpInt8))
	case code >= mpArray16:
		return u.table(u.number(2<<(code&1)), code >= mpMap16)
	case code >= mpString8:
		return u.take(u.number(1 << (code - mpString8)))
	case code != mpNil:
		u.Errorf("Bad data format in input.")
	}
	return nil
}

func (u *unpacker) table(n uint64, isMap bool) *lua.Table {
	u.Descend(msgpackFrameBytes)
	table := u.NewTable(0, 0)
	for i := range int(n) {
		if item := u.value(); isMap {
			u.Set(table, item, u.value())
		} else {
			u.SetElement(table, i+1, item)
		}
	}
	u.Ascend(msgpackFrameBytes)
	return table
}
