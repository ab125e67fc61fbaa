package engine

import (
	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

func sadd(c *call) any {
	s := c.table(c.args[1])
	return c.saveIf(countIf(c.args[2:], func(name []byte) bool { return s.Put(collection.Member{Name: name}) }), s.Collection, "sadd")
}

func smembers(c *call) any { return Set(names(sorted(c.table(c.args[1])))) }

func smismember(c *call) any {
	s := c.table(c.args[1])
	return each(c.args[2:], func(name []byte) any { return s.Has(name) })
}

// optionalCount returns the count of a pop, which is 1 if it is missing.
func (c *call) optionalCount() (count int, given bool) {
	if require(len(c.args) <= 3, ErrSyntax); len(c.args) == 3 {
		return natural(c.args[2]), true
	}
	return 1, false
}

func spop(c *call) any {
	count, given := c.optionalCount()
	s := c.table(c.args[1])
	members := draw(s, count)
	if len(members) == s.Len() && s.Paged() {
		s.Clear()
	}
	countIf(names(members), s.Delete)
	if c.saveIf(len(members), s.Collection, "spop"); given {
		return Set(names(members))
	}
	return firstName(members)
}

func smove(c *call) any {
	from, name := c.table(c.args[1]), c.args[3]
	if from.Len() == 0 {
		return false
	}
	to := c.table(c.args[2])
	if from == to || !from.Delete(name) {
		return from.Has(name)
	}
	if c.save(from.Collection, "srem"); to.Put(collection.Member{Name: name}) {
		c.save(to.Collection, "sadd")
	}
	return true
}
