package partition_test

import (
	"fmt"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// TestCacheModel runs all sequences of some events with the real rounds, and the real cache of one proposer (rule 16). It and another
// proposer read, write and prune, its rounds fail with or without effect, rows are evicted, and the head is collected. Each round must read
// what was decided before it.
func TestCacheModel(t *testing.T) {
	events, length := []string{"read", "write", "fail", "fail after the accept", "prune", "other write", "other prune", "collect", "evict"}, 6
	if !slow.FullSize() {
		length = 5
	}
	for sequence := make([]int, length); ; {
		m := &cacheModel{stored: map[string]record.Record{}}
		var names []string
		for _, e := range sequence {
			names = append(names, events[e])
			if wrong := m.step(events[e]); wrong != "" {
				t.Fatalf("%s after %q", wrong, names)
			}
		}
		i := 0
		for ; i < length && sequence[i] == len(events)-1; i++ {
			sequence[i] = 0
		}
		if i == length {
			return
		}
		sequence[i]++
	}
}

// cacheModel has the decided state of a partition. Each head is flushed at once.
type cacheModel struct {
	head    record.Record
	stored  map[string]record.Record
	promise hlc.Timestamp
	rounds  int
	// value is that of the row x.
	value string
	last  caspaxos.Last
	cache partition.Cache
}

func (m *cacheModel) step(event string) (wrong string) {
	switch event {
	case "collect":
		if m.head.Kind == record.Tombstone {
			m.head, m.promise = record.Record{}, m.head.Version.Time
		}
		return ""
	case "evict":
		m.cache.Shrink(0)
		return ""
	}
	m.rounds++
	r, version, own := newRound(m.head, true), ballot(m.rounds), event != "other write" && event != "other prune"
	if m.head.Kind == 0 {
		r.Found.Forgotten = m.promise
	}
	if own && !m.last.Stands(&r.Found) {
		m.last, m.cache = caspaxos.Last{}, partition.Cache{}
	}
	if r.Flushed = m.head.Version.Time; own {
		r.Cache = &m.cache
	}
	r.Speculate = func(key []byte) (record.Record, hlc.Timestamp, error) { return m.stored[string(key)], m.promise, nil }
	c := caspaxos.Change{Key: []byte("x"), Verb: caspaxos.Put, Value: fmt.Append(nil, m.rounds), Transaction: record.Transaction{ID: uint64(m.rounds), Since: version.Time - 1}}
	switch event {
	case "read":
		c.When, c.Version = caspaxos.IfVersion, version
	case "prune", "other prune":
		c = caspaxos.Change{Key: r.HeadKey}
	}
	p := must(r.Propose([]record.Version{version}, []caspaxos.Change{c}))
	if got := string(p.Outcomes[0].Present.Payload); c.Verb == caspaxos.Put && got != m.value {
		return fmt.Sprintf("a round reads %q instead of %q", got, m.value)
	}
	if p.Head.Kind != 0 && event != "fail" {
		m.head = p.Head
		if x := must(p.Rows.Record([]byte("x"))); x.Kind != 0 {
			m.stored["x"], m.value = x, string(x.Payload)
		}
	}
	if own && event != "fail" && event != "fail after the accept" {
		r.Keep()
		m.last = caspaxos.Last{Record: m.head, Ballot: version.Time}
	}
	return ""
}

// A transaction over several partitions may have locked the page, and commit later.
func TestAPageThatIsNotWrittenAfterAll(t *testing.T) {
	page := must(partition.Parse("none")).PageKey([]byte("list"), make([]byte, partition.IDBytes), 7)
	for verdict, cached := range map[caspaxos.Verdict]bool{caspaxos.Applied: true, caspaxos.Aborted: false} {
		r := newRound(record.Record{}, true)
		r.Speculate = func([]byte) (record.Record, hlc.Timestamp, error) {
			t.Error("the round reads a new page")
			return record.Record{}, 0, nil
		}
		run := caspaxos.Change{Verb: caspaxos.Run, Transaction: record.Transaction{ID: 1, Since: 1}, Program: func(tx *caspaxos.Tx) (caspaxos.Verdict, []byte) {
			r.Create(page)
			tx.Apply(&caspaxos.Change{Key: page, Verb: caspaxos.Put, Value: []byte("v")})
			return verdict, nil
		}}
		must(r.Propose([]record.Version{ballot(1)}, []caspaxos.Change{run}))
		if r.Keep(); r.Cache.Has(page) != cached {
			t.Errorf("after the verdict %d, the cache has the page: %t", verdict, !cached)
		}
	}
}
