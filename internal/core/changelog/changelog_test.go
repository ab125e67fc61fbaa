package changelog

import (
	"reflect"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// written returns the record of a round with a ballot at some second, which shows the write of another second.
func written(ballot, write int64, value string) record.Record {
	version := func(second int64) record.Version { return record.Version{Time: hlc.At(second * 1000), Incarnation: 1} }
	return record.Record{Kind: record.Value, Version: version(ballot), Ledger: &record.Ledger{Written: version(write)}, Payload: []byte(value)}
}

// newNote returns the note of a round that does not know the note of the record that it has found.
func newNote(found record.Record, decided bool, writes []Write, next record.Record) Note {
	if decided {
		return NoteAfter(found).With(writes, next)
	}
	return Carry(found, nil).With(writes, next)
}

// round returns the row, on so many slots, of a round from one record to the next.
func round(slots int, found record.Record, held bool, next record.Record) *Row {
	var writes []Write
	if next.Written() != found.Written() {
		writes = append(writes, WriteOf(next))
	}
	r := NewRow(0, []byte("k"), next, newNote(found, held, writes, next).Encode())
	r.Slots, r.Need = 1<<slots-1, 2
	return &r
}

func TestDecided(t *testing.T) {
	a, b, c, d := written(1, 1, "a"), written(2, 2, "b"), written(3, 3, "c"), written(9, 9, "d")
	locked := written(2, 1, "a").WithLock(&record.Lock{Version: b.Version, Kind: record.Value})
	carried := written(9, 3, "moved")
	deleted := written(3, 3, "")
	deleted.Kind = record.Tombstone
	remembering := c
	remembering.Ledger = &record.Ledger{Written: c.Version, Requests: record.Requests{}.With(record.Request{Version: b.Version})}
	for _, test := range []struct {
		name    string
		rows    []*Row
		current *record.Record
		want    string // "?" if the evidence is not enough
	}{
		{"a majority", []*Row{round(2, a, true, b)}, nil, "b"},
		{"a minority", []*Row{round(1, a, true, b)}, nil, "?"},
		{"a minority, present", []*Row{round(1, a, true, b)}, &b, "b"},
		{"a minority, not present", []*Row{round(1, a, true, b)}, &a, ""},
		{"a minority, followed", []*Row{round(1, a, true, b), round(2, b, true, d)}, nil, "b"},
		{"a minority, passed over", []*Row{round(1, a, true, b), round(2, a, true, d)}, nil, ""},
		{"a chain of minorities", []*Row{round(1, a, true, b), round(1, b, true, c), round(1, c, true, d)}, &d, "b c"},
		{"a row of the chain is missing", []*Row{round(1, a, true, b), round(2, remembering, false, d)}, nil, "b c"},
		{"deleted and collected", []*Row{round(1, a, true, b), round(1, b, true, deleted)}, &record.Record{}, "b "},
		{"collected, and written again", []*Row{round(1, a, true, b), round(1, b, true, deleted), round(2, record.Record{}, true, written(60, 60, "e"))}, nil, "b "},
		{"too soon to be collected, but perhaps cleared", []*Row{round(1, record.Record{}, true, deleted), round(2, record.Record{}, true, d)}, nil, "?"},
		{"too soon to be collected", []*Row{round(1, record.Record{}, true, deleted), round(2, record.Record{}, true, d)}, &d, ""},
		{"never written", []*Row{round(1, record.Record{}, true, b)}, &record.Record{}, ""},
		{"locked", []*Row{round(2, a, true, locked)}, nil, "?"},
		{"still locked", []*Row{round(2, a, true, locked)}, &locked, "?"},
		{"carried out later", []*Row{round(1, a, true, locked), round(2, locked, true, carried)}, nil, "moved"},
	} {
		e := Evidence{Rows: test.rows, UpTo: hlc.At(5000), Current: test.current, Complete: test.current != nil, NowMillis: 70_000}
		effects, enough := e.Decided()
		var got []string
		for _, effect := range withoutFailed(effects) {
			got = append(got, string(effect.Value))
		}
		if !enough {
			got = []string{"?"}
		}
		if strings.Join(got, " ") != test.want {
			t.Errorf("%s: %q, want %q", test.name, got, test.want)
		}
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(round(1, written(1, 1, "a"), false, written(2, 2, "b")).AppendContent(nil))
	f.Add(new(NewRow(0, nil, record.Record{Kind: record.Tombstone}, nil)).AppendContent(nil))
	f.Fuzz(func(t *testing.T, content []byte) {
		row, err := Decode(1, 2, []byte("k"), content)
		if err != nil {
			return
		}
		again, err := Decode(1, 2, []byte("k"), row.AppendContent(nil))
		if err != nil || !reflect.DeepEqual(row, again) {
			t.Fatalf("%+v became %+v: %v", row, again, err)
		}
		before, _ := row.Writes()
		row.DropValues()
		after, _ := row.Writes()
		if len(after) != len(before) || (&Note{Writes: after}).hasValues() {
			t.Fatalf("without values %+v became %+v", before, after)
		}
	})
}
