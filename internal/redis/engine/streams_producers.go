package engine

import (
	"encoding/binary"
	"fmt"
	"math/bits"
	"slices"

	"github.com/zeebo/xxh3"

	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

// This file has the commands for idempotent producers: see collection.Producers.

// messageOption takes the next words if they are the option IDMP or IDMPAUTO of XADD. IDMPAUTO leaves the message without a name.
func messageOption(w *words, m *collection.Message) bool {
	option := "IDMP"
	if w.has("idmpauto", 1) {
		option = "IDMPAUTO"
	} else if !w.has("idmp", 2) {
		return false
	}
	require(m.Producer == nil, "ERR syntax error, IDMP/IDMPAUTO specified multiple times")
	m.Producer = w.next()
	require(len(m.Producer) > 0, "ERR syntax error, "+option+" requires a non-empty producer ID")
	if option == "IDMP" {
		m.Name = w.next()
		require(len(m.Name) > 0, "ERR syntax error, IDMP requires a non-empty idempotent ID")
	}
	return true
}

// AutomaticName returns the name that IDMPAUTO gives to a message with some fields and values. It does not depend on the order of the fields.
// It is the name that Redis computes, so the messages of an imported stream are still recognized.
func AutomaticName(fieldsAndValues [][]byte) []byte {
	var sum, xor xxh3.Uint128
	for pair := range slices.Chunk(fieldsAndValues, 2) {
		length := binary.LittleEndian.AppendUint64(nil, uint64(len(pair[0])))
		h := xxh3.Hash128(slices.Concat(pair[0], length, pair[1]))
		sum = xxh3.Uint128{Lo: sum.Lo + h.Lo, Hi: sum.Hi + h.Hi}
		xor = xxh3.Uint128{Lo: xor.Lo ^ h.Lo, Hi: xor.Hi ^ h.Hi}
	}
	name := binary.LittleEndian.AppendUint64(nil, sum.Lo^bits.RotateLeft64(xor.Hi, 1))
	return binary.LittleEndian.AppendUint64(name, sum.Hi^bits.RotateLeft64(xor.Lo, 1))
}

func remember(p *collection.Producers, m collection.Message) {
	p.Remember(m)
	p.Added++
	p.Put()
}

func xidmprecord(c *call) any {
	trimmed := len(c.args) == 6 && is(c.args[5], "trimmed") // an import also records the messages whose entries are gone
	c.requireArity(len(c.args) == 5 || trimmed)
	c.requireUpgrade("XIDMPRECORD")
	m := collection.Message{Producer: c.args[2], Name: c.args[3], ID: exactID(c.args[4])}
	require(len(m.Producer) > 0, "ERR producer ID must be non-empty")
	require(len(m.Name) > 0, "ERR idempotent ID must be non-empty")
	s := c.existingStream(c.args[1])
	require(s.Has(m.ID) || trimmed, "ERR No such message in stream")
	p := s.Producers(c.now())
	if id, found := p.Find(m.Producer, m.Name); found {
		require(id == m.ID, "ERR IID already exists for this producer with a different stream ID")
		return OK
	}
	p.Sweep()
	remember(p, m)
	c.save(s.Collection, "")
	return OK
}

// The greatest values that XCFGSET accepts, as in Redis.
const (
	maxProducerSeconds  = 86_400
	maxProducerMessages = 10_000
)

func xcfgset(c *call) any {
	c.requireUpgrade("XCFGSET")
	s := c.existingStream(c.args[1])
	p := s.Producers(c.now())
	before, w := p.ProducerStats, words(c.args[2:])
	require(len(w) > 0, "ERR At least one parameter must be specified")
	given := map[string]bool{}
	parameter := func(name string, most int, unit string) int {
		require(!given[name], "ERR "+name+" specified multiple times")
		given[name] = true
		n := integer(w.next())
		require(1 <= n && n <= most, fmt.Sprintf("ERR %s must be between 1 and %d %s", name, most, unit))
		return n
	}
	for len(w) > 0 {
		if w.has("idmp-duration", 1) {
			p.DurationSeconds = parameter("IDMP-DURATION", maxProducerSeconds, "seconds")
		} else {
			require(w.has("idmp-maxsize", 1), ErrSyntax)
			p.MaxMessages = parameter("IDMP-MAXSIZE", maxProducerMessages, "entries")
		}
	}
	if p.ProducerStats != before {
		p.Clear()
		c.save(s.Collection, "")
	}
	return OK
}
