package engine

import (
	"math"
	"slices"
	"strconv"

	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

// putPairs stores the fields that follow the key of the command, and returns how many of them are new.
func (c *call) putPairs(h collection.Table) (added int) {
	for pair := range slices.Chunk(c.args[2:], 2) {
		if h.Put(collection.Member{Name: pair[0], Value: pair[1]}) {
			added++
		}
	}
	return added
}

func hset(c *call) any {
	c.requireArity(len(c.args)%2 == 0)
	h := c.table(c.args[1])
	added := c.putPairs(h)
	if c.save(h.Collection, "hset"); c.Name == "hmset" {
		return OK
	}
	return added
}

// hreplace serves HREPLACE KEY FIELD VALUE…, which Redis lacks. It replaces a whole hash and its expiry. A connection sends it for
// HIMPORT SET.
func hreplace(c *call) any {
	c.requireArity(len(c.args)%2 == 0)
	h := c.table(c.args[1])
	h.Clear()
	c.putPairs(h)
	c.saveUntil(h.Collection, "hset", Expiry{})
	return OK
}

func hsetnx(c *call) any {
	if c.table(c.args[1]).Has(c.args[2]) {
		return 0
	}
	return hset(c)
}

func hstrlen(c *call) any {
	field, _ := c.table(c.args[1]).Get(c.args[2])
	return len(field.Value)
}

func hgetall(c *call) any {
	fields := sorted(c.table(c.args[1]))
	switch c.Name {
	case "hkeys":
		return names(fields)
	case "hvals":
		return each(fields, c.valueOf)
	}
	return Map(c.inTurn(fields))
}

// updateNumber replaces the value of the command's field, which is 0 if it is missing.
func (c *call) updateNumber(update func(old []byte) []byte) []byte {
	h := c.table(c.args[1])
	field, found := h.Get(c.args[2])
	if !found {
		field = collection.Member{Name: c.args[2], Value: []byte("0")}
	}
	field.Value = update(field.Value)
	h.Put(field)
	c.save(h.Collection, c.Name)
	return field.Value
}

func hincrby(c *call) any {
	by := integer(c.args[3])
	return integer(c.updateNumber(func(old []byte) []byte {
		n := atLeast(math.MinInt, old, "ERR hash value is not an integer")
		require(n+by > n == (by > 0), ErrOverflow)
		return strconv.AppendInt(nil, int64(n+by), 10)
	}))
}

func hincrbyfloat(c *call) any {
	by, err := longDouble(c.args[3])
	require(err == nil, ErrNotAFloat)
	require(!by.IsInf(), "ERR value is NaN or Infinity")
	return c.updateNumber(func(old []byte) []byte {
		sum, err := addFloats(old, c.args[3])
		require(err != errFloat, "ERR hash value is not a float")
		check(err)
		return sum
	})
}
