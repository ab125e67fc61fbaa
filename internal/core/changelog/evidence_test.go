package changelog

import (
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/record"
)

// stored returns the row, without a note, of a record that so many of three slots have.
func stored(slots int, rec record.Record) *Row {
	r := NewRow(0, []byte("k"), rec, nil)
	r.Slots, r.Need = 1<<slots-1, 2
	return &r
}

// outcome returns the values of some effects, with "-" for a deletion, or "?" if the evidence is not enough.
func outcome(effects []Effect, enough bool) string {
	if !enough {
		return "?"
	}
	var values []string
	for _, e := range withoutFailed(effects) {
		if e.Kind == record.Tombstone {
			e.Value = []byte("-")
		}
		values = append(values, string(e.Value))
	}
	return strings.Join(values, " ")
}

// evidenceCase is evaluated up to second 5, at second 20.
type evidenceCase struct {
	name     string
	rows     []*Row
	current  *record.Record
	complete bool
	want     string
}

func (c evidenceCase) check(t *testing.T, evaluate func(*Evidence) ([]Effect, bool)) {
	t.Helper()
	e := Evidence{Rows: c.rows, UpTo: second(5), Current: c.current, Complete: c.complete, NowMillis: 20_000}
	if got := outcome(evaluate(&e)); got != c.want {
		t.Errorf("%s: %q, want %q", c.name, got, c.want)
	}
}

func TestJoined(t *testing.T) {
	a, b, edge, later, absent := plain(1, "a"), plain(2, "b"), plain(5, "edge"), plain(9, "later"), &record.Record{}
	for _, test := range []evidenceCase{
		{"no rows", nil, nil, false, ""},
		{"a majority", []*Row{stored(2, a), stored(3, b), stored(2, tombstone(3))}, nil, false, "a b -"},
		{"up to and including the limit", []*Row{stored(2, edge), stored(2, later)}, nil, false, "edge"},
		{"a minority beyond the limit", []*Row{stored(2, a), stored(1, later)}, nil, false, "a"},
		{"a minority", []*Row{stored(1, a)}, nil, false, "?"},
		{"a moving slot", []*Row{stored(0, a)}, nil, false, "?"},
		{"a minority after a majority", []*Row{stored(2, a), stored(1, b)}, nil, true, "?"},
		{"a minority before a majority", []*Row{stored(1, a), stored(2, b)}, nil, false, "a b"},
		{"a minority before a majority beyond the limit", []*Row{stored(1, a), stored(2, later)}, nil, false, "a"},
		{"a later row of an older version proves nothing", []*Row{stored(1, b), stored(2, expiring(a, 3, 99))}, nil, false, "?"},
		{"a quorum has it", []*Row{stored(1, a)}, &a, false, "a"},
		{"a quorum has a later one", []*Row{stored(1, a)}, &later, false, "a"},
		{"a quorum has an earlier one", []*Row{stored(1, a), stored(1, b)}, &a, false, "a"},
		{"absent, and more rows may follow", []*Row{stored(1, a)}, absent, false, "?"},
		{"absent, so it was lost", []*Row{stored(1, a)}, absent, true, ""},
		{"deleted and collected", []*Row{stored(1, a), stored(1, tombstone(2))}, absent, false, "a -"},
		{"deleted beyond the limit, and collected", []*Row{stored(1, a), stored(1, tombstone(9))}, absent, false, "a"},
		{"lost after a deletion", []*Row{stored(1, tombstone(1)), stored(1, b)}, absent, true, "-"},
		{"expired and collected", []*Row{stored(1, expiring(a, 0, 20))}, absent, false, "a"},
		{"absent before its expiry", []*Row{stored(1, expiring(a, 0, 21))}, absent, true, ""},
	} {
		test.check(t, (*Evidence).Joined)
	}
}

// TestDecided has the chains of rounds. These are the edges: the limit, incomplete evidence, rows without notes, and batches.
func TestDecidedEdges(t *testing.T) {
	a, b, c, edge, later := written(1, 1, "a"), written(2, 2, "b"), written(3, 3, "c"), written(5, 5, "edge"), written(9, 9, "later")
	lock := func(at int64, kind record.Kind) record.Record {
		return written(at, 1, "a").WithLock(&record.Lock{Version: plain(at, "").Version, Kind: kind})
	}
	batch := func(slots int) *Row {
		r := NewRow(0, []byte("k"), c, newNote(a, true, []Write{WriteOf(b), WriteOf(c)}, c).Encode())
		r.Slots, r.Need = 1<<slots-1, 2
		return &r
	}
	rival := func(rec record.Record) record.Record { // of another node, with the same timestamps
		rec.Version.Incarnation, rec.Payload = 2, []byte("rival")
		rec.Ledger = &record.Ledger{Written: rec.Version}
		return rec
	}
	forgetful := with(later, func(r *record.Record) { r.Ledger = &record.Ledger{Written: r.Version, Forgotten: b.Version.Time} })
	locked, lockedLater := lock(2, record.Value), lock(9, record.Value)
	for _, test := range []evidenceCase{
		{"no rows", nil, nil, false, ""},
		{"only rows beyond the limit", []*Row{round(1, a, true, later)}, nil, false, ""},
		{"up to and including the limit", []*Row{round(2, a, true, edge), round(2, edge, true, later)}, nil, false, "edge"},
		{"a round without a write", []*Row{round(2, a, true, written(2, 1, "a"))}, nil, false, ""},
		{"a minority after a majority", []*Row{round(2, a, true, b), round(1, b, true, c)}, nil, false, "?"},
		{"present, but more rows may follow", []*Row{round(1, a, true, b)}, &b, false, "?"},
		{"a batch", []*Row{batch(2)}, nil, false, "b c"},
		{"a batch of a minority, present", []*Row{batch(1)}, &c, true, "b c"},
		{"a batch of a minority, not present", []*Row{batch(1)}, &a, true, ""},
		{"a rival's round is followed", []*Row{round(1, a, true, b), round(1, a, true, rival(b)), round(2, rival(b), true, later)}, nil, false, "rival"},
		{"a rival's round is present", []*Row{round(1, a, true, b), round(1, a, true, rival(b))}, new(rival(b)), true, "rival"},
		{"a rival's round at the time of a write in a batch", []*Row{round(1, a, true, rival(b)), batch(1)}, new(rival(b)), true, "rival"},
		{"a forgotten request may be a rival's", []*Row{round(1, a, true, b)}, &forgetful, true, ""},
		{"a majority without a note", []*Row{stored(2, b)}, nil, false, "b"},
		{"a row without a note proves no earlier one", []*Row{round(1, a, true, b), stored(2, c)}, nil, false, "?"},
		{"a lock of a condition", []*Row{round(2, a, true, lock(2, 0))}, nil, false, ""},
		{"a lock at the limit", []*Row{round(2, a, true, lock(5, record.Value))}, nil, false, "?"},
		{"locked beyond the limit", []*Row{round(1, a, true, written(2, 1, "a"))}, &lockedLater, true, ""},
		{"an aborted transaction", []*Row{round(2, a, true, locked), round(2, locked, true, written(9, 1, "a"))}, nil, false, ""},
	} {
		test.check(t, (*Evidence).Decided)
	}
}
