package clusterlink

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// The model has one key, and writes with the versions 1, 2, 3, which any cluster makes in any order. The numbers of rules are those of
// DESIGN.md. Reports arrive at once, since an older one only allows less.

type modelCluster struct {
	// majority and straggler are the versions on its replicas, 0 for none. greatest is the greatest that the majority has ever had.
	majority, straggler, greatest uint8
	// own and log have a bit for each write that was made here, and for each row.
	own, log uint8
	settled  uint8
	// These are by peer: the rows that have come from there, up to where everything has, and whether a copy is due.
	got, received [3]uint8
	copying       [3]bool
}

type modelState struct {
	clusters [3]modelCluster
	size     int
}

type model struct {
	// writes has a p for each put and a d for each deletion. events may name stragglers, trims and leaving.
	writes, events string
	size           int
	// without is the rule that is left out.
	without string
}

func (m model) value(version uint8) uint8 {
	if version > 0 && m.writes[version-1] == 'p' {
		return version
	}
	return 0
}

func (m model) peers(s modelState, i int) (out []int) {
	for j := range s.size {
		if j != i && (m.without != "mesh" || i+j != 2) {
			out = append(out, j)
		}
	}
	return out
}

func (m model) complete(s modelState, i int) uint8 {
	least := uint8(len(m.writes))
	for _, j := range m.peers(s, i) {
		least = min(least, s.clusters[i].received[j])
	}
	return least
}

// store joins a record. Only the cluster's own writes are sent on.
func (c *modelCluster) store(version uint8, everywhere bool) {
	if version > c.majority {
		c.majority, c.greatest, c.log = version, max(c.greatest, version), c.log|c.own&(1<<version)
	}
	if everywhere {
		c.straggler = c.majority
	}
}

func (m model) steps(s modelState) (out []modelState) {
	stragglers, made := strings.Contains(m.events, "stragglers"), s.clusters[0].own|s.clusters[1].own|s.clusters[2].own
	for i, c := range s.clusters[:s.size] {
		step := func(possible bool, change func(*modelCluster)) {
			if next := s; possible {
				change(&next.clusters[i])
				out = append(out, next)
			}
		}
		receive := func(c *modelCluster, version uint8) {
			if version > m.complete(s, i) || m.without == "repeats" {
				c.store(version, !stragglers)
			}
		}
		for v := c.settled + 1; int(v) <= len(m.writes); v++ {
			step(made>>v&1 == 0, func(c *modelCluster) { c.own |= 1 << v; c.store(v, !stragglers) })
			step(made>>v&1 == 0 && stragglers, func(c *modelCluster) { c.own, c.straggler = c.own|1<<v, max(c.straggler, v) })
			step(c.majority == c.straggler || m.without == "settled", func(c *modelCluster) { c.settled = v })
		}
		step(stragglers, func(c *modelCluster) { c.store(c.straggler, true) })
		bound := min(c.settled, m.complete(s, i))
		if m.without == "received" {
			bound = c.settled
		}
		for _, j := range m.peers(s, i) {
			peer := s.clusters[j]
			for v := uint8(1); int(v) <= len(m.writes); v++ { // also again
				step(peer.log>>v&1 == 1, func(c *modelCluster) { c.got[j] |= 1 << v; receive(c, v) })
			}
			step(strings.Contains(m.events, "trims") && peer.log&^c.got[j] != 0, func(c *modelCluster) { c.got[j], c.copying[j] = peer.log, m.without != "copy" })
			step(c.copying[j], func(c *modelCluster) { c.copying[j] = false; receive(c, peer.majority) })
			step(!c.copying[j] && peer.log&^c.got[j] == 0 || m.without == "caught up", func(c *modelCluster) { c.received[j] = peer.settled })
			if m.without != "acknowledged" {
				bound = min(bound, m.complete(s, j))
			}
		}
		step(c.majority == c.straggler && c.majority <= bound && m.value(c.majority) == 0, func(c *modelCluster) { c.majority, c.straggler = 0, 0 })
	}
	if s.size == 3 && strings.Contains(m.events, "leaving") {
		s.size, s.clusters[2] = 2, modelCluster{own: s.clusters[2].own}
		for i := 0; i < 2 && m.without != "terms"; i++ {
			c := &s.clusters[i]
			c.received, c.copying[1-i] = [3]uint8{}, true
			s.clusters[1-i].log &^= c.got[1-i] // the streams end, and none begins before its checkpoint
		}
		out = append(out, s)
	}
	return out
}

// violation returns what is wrong with a state, or "".
func (m model) violation(s modelState) string {
	quiet, equal := true, true
	for i, c := range s.clusters[:s.size] {
		if m.value(c.majority) != 0 && c.majority < c.greatest {
			return "a deleted value is back"
		}
		equal = equal && m.value(c.majority) == m.value(s.clusters[0].majority)
		for _, j := range m.peers(s, i) {
			quiet = quiet && c.majority == c.straggler && !c.copying[j] && s.clusters[j].log&^c.got[j] == 0
		}
	}
	if quiet && !equal {
		return "the clusters stay different"
	}
	return ""
}

func (m model) explore() (violation string, states int) {
	seen := map[modelState]bool{}
	for queue := []modelState{{size: m.size}}; len(queue) > 0; queue = queue[1:] {
		if v := m.violation(queue[0]); v != "" {
			return fmt.Sprintf("%s: %+v", v, queue[0]), len(seen)
		}
		for _, next := range m.steps(queue[0]) {
			if !seen[next] {
				seen[next], queue = true, append(queue, next)
			}
		}
	}
	return "", len(seen)
}

func TestModel(t *testing.T) {
	for _, m := range []model{
		{"pd", "stragglers trims", 2, ""}, {"pdp", "stragglers trims", 2, ""}, {"dpd", "stragglers trims", 2, ""}, {"ppd", "stragglers trims", 2, ""},
		{"pd", "trims leaving", 3, ""}, {"pd", "stragglers", 3, ""},
		{"pd", "", 2, "received"}, {"pd", "trims", 2, "acknowledged"}, {"pd", "", 2, "repeats"}, {"pd", "stragglers", 2, "settled"},
		{"pd", "", 2, "caught up"}, {"pd", "trims", 2, "copy"}, {"pd", "", 3, "mesh"}, {"pd", "leaving", 3, "terms"},
	} {
		if !slow.FullSize() && m.without == "" && m.size+len(m.writes) > 4 {
			continue
		}
		violation, states := m.explore()
		t.Logf("%v: %d states; %s", m, states, cmp.Or(violation, "sound"))
		if (violation == "") != (m.without == "") {
			t.Errorf("%v: the violation is %q", m, violation)
		}
	}
}
