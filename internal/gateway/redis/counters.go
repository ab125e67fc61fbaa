package redis

import (
	"cmp"
	"math"
	"strings"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// incr serves INCR, DECR, INCRBY and DECRBY.
func incr(c *call) {
	name, by := c.def.name, int64(1)
	if strings.HasSuffix(name, "by") {
		var ok bool
		if by, ok = engine.Integer(c.args[2]); !ok {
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

func incrbyfloat(c *call) {
	if !c.conditional() {
		return
	}
	var sum []byte
	err := c.edit(c.args[1], func(old *client.Record) (_ edit, err error) {
		sum, err = engine.AddFloats(cmp.Or(old, &client.Record{Value: []byte("0")}).Value, c.args[2])
		return edit{puts, sum, client.KeepTTL}, err
	})
	if err != nil {
		c.fail(err)
		return
	}
	c.bytes(sum)
}
