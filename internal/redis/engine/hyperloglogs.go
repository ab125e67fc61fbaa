package engine

import "github.com/kvasirdb/kvasir/internal/redis/hyperloglog"

// sketch returns the union of the HyperLogLogs of some keys, and whether the first one exists.
func (c *call) sketch(keys ...[]byte) (_ *hyperloglog.Sketch, exists bool) {
	s := &hyperloglog.Sketch{}
	for i, key := range keys {
		if value := c.text(key).Value; value != nil {
			err := s.Merge(value)
			require(err != hyperloglog.ErrOther, "WRONGTYPE Key is not a valid HyperLogLog string value.")
			require(err == nil, "INVALIDOBJ Corrupted HLL object detected")
			exists = exists || i == 0
			c.budget.Step(len(value) / bytesPerStep)
		}
	}
	return s, exists
}

func pfadd(c *call) any {
	s, exists := c.sketch(c.args[1])
	changed := countIf(c.args[2:], s.Add) > 0 || !exists
	if changed {
		c.put(c.args[1], s.Encode(), Keep)
	}
	return changed
}

func pfcount(c *call) any {
	s, _ := c.sketch(c.args[1:]...)
	return s.Count()
}

func pfmerge(c *call) any {
	s, _ := c.sketch(c.args[1:]...)
	c.put(c.args[1], s.Encode(), Keep)
	return OK
}
