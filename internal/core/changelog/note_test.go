package changelog

import (
	"encoding/binary"
	"reflect"
	"slices"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/record"
)

func TestWriteOf(t *testing.T) {
	first, changed := plain(1, "").Version, expiring(plain(1, "v"), 4, 9)
	for _, test := range []struct {
		name string
		rec  record.Record
		want Write
	}{
		{"a value", plain(1, "v"), Write{At: second(1), Version: first, Kind: record.Value, Value: []byte("v")}},
		{"a tombstone", tombstone(1), Write{At: second(1), Version: first, Kind: record.Tombstone}},
		{"a change of the expiry", changed, Write{At: second(4), Version: changed.Version, Kind: record.Value, ExpiresAt: 9000, Value: []byte("v")}},
		{"the write, not the ballot", written(3, 1, "v"), Write{At: second(1), Version: first, Kind: record.Value, Value: []byte("v")}},
		{"no record", record.Record{}, Write{}},
	} {
		if got := WriteOf(test.rec); !reflect.DeepEqual(got, test.want) {
			t.Errorf("%s: %+v, want %+v", test.name, got, test.want)
		}
	}
}

func TestShownBy(t *testing.T) {
	rec := plain(1, "v")
	for _, test := range []struct {
		name string
		by   record.Record
		want bool
	}{
		{"its record", rec, true},
		{"its header", rec.Header(), true},
		{"a later ballot of the same write", written(3, 1, "v"), true},
		{"a later write of the same value", plain(2, "v"), false},
		{"a tombstone of its version", tombstone(1), false},
		{"another expiry", expiring(rec, 0, 9), false},
		{"no record", record.Record{}, false},
	} {
		if got := WriteOf(rec).ShownBy(test.by); got != test.want {
			t.Errorf("%s: %t", test.name, got)
		}
	}
}

// What a coordinator puts into a note is what a reader gets from the row.
func TestNewNote(t *testing.T) {
	a, b, c := written(3, 2, "a"), written(4, 4, "b"), written(5, 5, "c")
	remembering := with(a, func(r *record.Record) {
		r.Ledger = &record.Ledger{Written: a.Written(), Forgotten: 7, Requests: record.Requests{}.With(record.Request{Version: plain(1, "").Version})}
	})
	again, deleted := written(6, 2, "a"), with(c, func(r *record.Record) { r.Kind, r.Payload = record.Tombstone, nil })
	brief := with(b, func(r *record.Record) { r.ExpiresAt = 9000 })
	foundA := with(WriteOf(a), func(w *Write) { w.Found = true })
	afterA := []Dot{{second(3), 1}, {second(2), 1}}
	twice := slices.Concat(afterA, afterA)
	writes := func(recs ...record.Record) (out []Write) {
		for _, rec := range recs {
			out = append(out, WriteOf(rec))
		}
		return out
	}
	for _, test := range []struct {
		name   string
		found  record.Record
		held   bool
		writes []Write
		next   record.Record
		want   []Write
		after  []Dot
	}{
		{"one write", a, true, writes(b), b, writes(b), afterA},
		{"several writes", a, true, writes(brief, c), c, writes(brief, c), afterA},
		{"a put and a delete", a, true, writes(b, deleted), deleted, writes(b, deleted), afterA},
		{"no write", a, true, nil, again, nil, afterA},
		{"the record does not show the last write", a, true, writes(b), c, writes(b), afterA},
		{"the first write of a key", record.Record{}, false, writes(b), b, writes(b), make([]Dot, 4)},
		{"found on a minority", a, false, writes(b), b, append([]Write{foundA}, writes(b)...), twice},
		{"found on a minority, and proposed again", a, false, nil, again, []Write{foundA}, twice},
		{"requests found on a majority", remembering, true, nil, again, nil, afterA},
		{"requests found on a minority", remembering, false, nil, again, []Write{foundA}, slices.Concat(afterA, []Dot{{second(1), 1}}, afterA)},
	} {
		row := NewRow(0, nil, test.next, newNote(test.found, test.held, test.writes, test.next).Encode())
		if got, after := row.Writes(); !reflect.DeepEqual(got, test.want) || !reflect.DeepEqual(after, test.after) {
			t.Errorf("%s: %+v after %v, want %+v after %v", test.name, got, after, test.want, test.after)
		}
	}
}

func TestNoteEncode(t *testing.T) {
	w := Write{At: 5, Version: record.Version{Time: 4, Incarnation: 3}, Kind: record.Value, ExpiresAt: 9, Value: []byte("v")}
	rec := record.Record{Version: w.Version, Kind: w.Kind, ExpiresAt: w.ExpiresAt, Payload: w.Value}
	for _, test := range []struct {
		name string
		note Note
		want string
	}{
		{"no write", Note{After: []Dot{{300, 7}, {1, 8}}}, "\x04\x04\xac\x02\x01\x07\x08"},
		{"a write", Note{After: []Dot{{2, 7}, {1, 8}}, Writes: []Write{w}}, "\x04\x04\x02\x01\x07\x08\x05\x04\x03\x02\x09\x01v"},
		{"a found tombstone", Note{After: []Dot{{2, 7}, {1, 8}}, Writes: []Write{{Kind: record.Tombstone, Found: true}}}, "\x04\x04\x02\x01\x07\x08\x00\x00\x00\x05\x00\x00"},
		{"the record's value is not repeated", newNote(record.Record{}, true, []Write{w}, rec), "\x05\x04\x00\x00\x00\x00\x05\x04\x03\x02\x09\x00"},
	} {
		if got := test.note.Encode(); string(got) != test.want {
			t.Errorf("%s: %q, want %q", test.name, got, test.want)
		}
	}
}

func TestNoteOfFormat4(t *testing.T) {
	a, b, d := written(1, 1, "a"), written(2, 2, "b"), written(9, 9, "d")
	next := round(2, b, true, d)
	next.Note = binary.AppendUvarint(binary.AppendUvarint([]byte{0, 2}, uint64(second(2))), uint64(second(2)))
	evidenceCase{"a time names the round of any node", []*Row{round(1, a, true, b), next}, nil, false, "b"}.check(t, (*Evidence).Decided)
}

func TestWritesWithoutNote(t *testing.T) {
	for _, test := range []struct {
		name string
		rec  record.Record
		want []Write
	}{
		{"a value", plain(1, "v"), []Write{WriteOf(plain(1, "v"))}},
		{"a tombstone", tombstone(1), []Write{WriteOf(tombstone(1))}},
		{"a ballot of a key that was never written", with(tombstone(1), func(r *record.Record) { r.Ledger = &record.Ledger{} }), nil},
	} {
		if got, after := stored(1, test.rec).Writes(); !reflect.DeepEqual(got, test.want) || after != nil {
			t.Errorf("%s: %+v after %v, want %+v", test.name, got, after, test.want)
		}
	}
}
