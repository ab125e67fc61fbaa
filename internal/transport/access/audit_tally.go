package access

import (
	"slices"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// countInterval is how often the counts of a tally are written.
const countInterval = time.Minute

// tally counts events that are equal but for their time, port and message. The first one is written at once. A line each
// minute says how many have followed.
type tally struct {
	mu sync.Mutex
	// byKind holds the events of each kind apart, so that none can crowd out another.
	byKind [Use + 1]map[series]*counted
}

func newTally() *tally {
	t := &tally{}
	for i := range t.byKind {
		t.byKind[i] = map[series]*counted{}
	}
	return t
}

// series is what equal events have in common.
type series struct {
	kind                                             EventKind
	user, by, host, method, right, namespace, result string
	process                                          bool
	// various stands for the events beyond maxSeries. They only have kind and result in common.
	various bool
}

func seriesOf(e Event) series {
	return series{
		kind: e.Kind, user: shorten(e.Who.User), process: e.Who.Process, by: e.Who.By, host: shorten(secure.HostIn(e.Who.Address)),
		method: e.Method, right: e.Right, namespace: shorten(e.Namespace), result: resultOf(e.Err),
	}
}

// counted is how many events have followed the last line about them, and when the first of these was.
type counted struct {
	more  uint64
	since time.Time
}

// count is a series with its events.
type count struct {
	series
	counted
}

// maxSeries is how many series of a kind are told apart. A stranger can invent names of users, so there are few for logins
// and refusals. Users of records have rights.
func maxSeries(k EventKind) int {
	if k == Use {
		return 4096
	}
	return 256
}

// first reports whether an event is the first one of its series, and counts it otherwise.
func (t *tally) first(s series, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	all := t.byKind[s.kind]
	c := all[s]
	if c == nil && len(all) >= maxSeries(s.kind) {
		s = series{kind: s.kind, result: s.result, various: true}
		if c = all[s]; c == nil {
			c = &counted{}
			all[s] = c
		}
	}
	if c == nil {
		all[s] = &counted{}
		return true
	}
	if c.more == 0 {
		c.since = now
	}
	c.more++
	return false
}

// counts returns the series with further events since the last call. It forgets the others.
func (t *tally) counts() (out []count) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, all := range t.byKind {
		for s, c := range all {
			if c.more == 0 {
				delete(all, s)
				continue
			}
			out = append(out, count{s, *c})
			*c = counted{}
		}
	}
	return out
}

func (t *tally) empty() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !slices.ContainsFunc(t.byKind[:], func(all map[series]*counted) bool { return len(all) > 0 })
}
