package engine

import (
	"math"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

// release is what XNACK is asked for: to give pending entries back to their group, so that any consumer can claim them at once.
type release struct {
	// mode is "silent", "fail" or "fatal".
	mode string
	ids  []collection.ID
	// deliveries replaces the count of each entry, unless it is negative.
	deliveries int
	// force also releases entries that are not pending.
	force bool
}

func (c *call) release() release {
	r := release{mode: strings.ToLower(string(c.args[3])), deliveries: -1}
	require(slices.Contains([]string{"silent", "fail", "fatal"}, r.mode), "ERR mode must be SILENT, FAIL, or FATAL")
	for w := words(c.args[4:]); len(w) > 0; {
		switch {
		case w.has("ids", 1):
			n := atLeast(1, w.next(), "ERR numids must be a positive integer")
			require(n <= len(w), "ERR number of IDs doesn't match numids")
			r.ids, w = topology.Convert(w[:n], exactID), w[n:]
		case w.has("retrycount", 1):
			r.deliveries = integer(w.next())
			require(r.deliveries >= 0, "ERR Invalid RETRYCOUNT value, must be >= 0")
		case w.flag("force", &r.force):
		default:
			refuse("ERR Unrecognized XNACK option '%.128s'", w[0])
		}
	}
	require(r.ids != nil, "ERR syntax error, expected IDS keyword")
	return r
}

// deliveriesAfter returns the count of an entry after its release.
func (r release) deliveriesAfter(before int) int {
	switch {
	case r.deliveries >= 0:
		return r.deliveries
	case r.mode == "silent":
		return max(before-1, 0)
	case r.mode == "fatal":
		return math.MaxInt
	}
	return before
}

func xnack(c *call) any {
	c.requireUpgrade("XNACK")
	g := c.group()
	r := c.release()
	released := 0
	for _, id := range r.ids {
		p, pending := g.Find(id)
		if pending || (r.force && g.Stream.Has(id)) {
			g.Assign(collection.Pending{ID: id, Deliveries: r.deliveriesAfter(p.Deliveries), Released: true})
			released++
		}
	}
	if released > 0 {
		c.save(g.Stream.Collection, "")
		c.ready(c.args[1])
	}
	return released
}
