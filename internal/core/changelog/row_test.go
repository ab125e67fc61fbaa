package changelog

import (
	"errors"
	"reflect"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/varint"
)

func second(n int64) hlc.Timestamp { return hlc.At(n * 1000) }

// plain returns a value of an ordinary namespace, written at some second.
func plain(at int64, value string) record.Record {
	return record.Record{Kind: record.Value, Version: record.Version{Time: second(at), Incarnation: 1}, Payload: []byte(value)}
}

func tombstone(at int64) record.Record {
	return record.Record{Kind: record.Tombstone, Version: plain(at, "").Version}
}

// with returns a changed copy of a value.
func with[T any](v T, change func(*T)) T {
	change(&v)
	return v
}

// expiring returns a record whose expiry was changed at some second.
func expiring(rec record.Record, changed, expires int64) record.Record {
	rec.Version.Changed, rec.ExpiresAt = changed*1000, expires*1000
	return rec
}

func TestBefore(t *testing.T) {
	for _, test := range []struct {
		name string
		at   hlc.Timestamp
		d    time.Duration
		want hlc.Timestamp
	}{
		{"earlier", second(7), 5 * time.Second, second(2)},
		{"keeps the counter", second(7) + 3, time.Second, second(6) + 3},
		{"less than a millisecond", second(7), time.Microsecond, second(7)},
		{"exactly zero", second(5), 5 * time.Second, 0},
		{"does not wrap", second(1), 5 * time.Second, 0},
	} {
		if got := Before(test.at, test.d); got != test.want {
			t.Errorf("%s: %d, want %d", test.name, got, test.want)
		}
	}
}

func TestNewRow(t *testing.T) {
	a, b, again := written(1, 1, "a"), written(2, 2, "b"), written(3, 1, "a")
	lock := func(kind record.Kind) record.Record {
		return again.WithLock(&record.Lock{Version: b.Version, Kind: kind})
	}
	remembering := with(b, func(r *record.Record) {
		r.Ledger = &record.Ledger{Written: b.Version, Forgotten: 1, Requests: record.Requests{}.With(record.Request{Version: a.Version})}
	})
	writes, writesNothing := newNote(a, true, []Write{WriteOf(b)}, b).Encode(), newNote(a, true, nil, again).Encode()
	for _, test := range []struct {
		name     string
		rec      record.Record
		note     []byte
		at, lock hlc.Timestamp
		want     record.Record
	}{
		{"a value", plain(1, "a"), nil, second(1), 0, plain(1, "a")},
		{"a change of the expiry is at its own time", expiring(plain(1, "a"), 4, 9), nil, second(4), 0, expiring(plain(1, "a"), 4, 9)},
		{"a round is at its ballot", again, nil, second(3), 0, again},
		{"requests are left out", remembering, writes, second(2), 0, b},
		{"a value that the round did not write is left out", again, writesNothing, second(3), 0, again.Header()},
		{"a lock that will write", lock(record.Value), writesNothing, second(3), second(2), again.Header()},
		{"a lock that will delete", lock(record.Tombstone), writesNothing, second(3), second(2), again.Header()},
		{"a lock of a condition", lock(0), writesNothing, second(3), 0, again.Header()},
	} {
		want := Row{Vnode: 7, Key: []byte("k"), Time: test.at, Lock: test.lock, Record: test.want, Note: test.note}
		if got := NewRow(7, []byte("k"), test.rec, test.note); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %+v, want %+v", test.name, got, want)
		}
	}
	if remembering.Ledger.Requests.Len() != 1 {
		t.Error("NewRow has changed the ledger of its argument")
	}
}

func TestOnMajority(t *testing.T) {
	for _, test := range []struct {
		slots   uint16
		need    uint8
		holders int
		want    bool
	}{
		{0, 0, 0, false}, // a moving slot proves nothing, whatever is needed
		{0b1, 0, 1, true},
		{0b100, 2, 1, false},
		{0b101, 2, 2, true},
		{0b111, 2, 3, true},
		{1<<15 | 1, 3, 2, false},
	} {
		r := Row{Slots: test.slots, Need: test.need}
		if r.Holders() != test.holders || r.OnMajority() != test.want {
			t.Errorf("slots %b, %d needed: %d holders, on a majority: %t", test.slots, test.need, r.Holders(), r.OnMajority())
		}
	}
}

// The ID is part of the key of a row on disk.
func TestID(t *testing.T) {
	base := Row{Record: record.Record{Kind: record.Value, Version: record.Version{Time: 2, Incarnation: 1, Changed: 4}, ExpiresAt: 3}}
	if got, want := base.ID(), uint64(1|2<<13|3<<29|4<<47); got != want {
		t.Errorf("%x, want %x", got, want)
	}
	for _, test := range []struct {
		name   string
		change func(*Row)
		same   bool
	}{
		{"time of the version", func(r *Row) { r.Record.Version.Time++ }, false},
		{"incarnation", func(r *Row) { r.Record.Version.Incarnation++ }, false},
		{"change of the expiry", func(r *Row) { r.Record.Version.Changed++ }, false},
		{"expiry", func(r *Row) { r.Record.ExpiresAt++ }, false},
		{"slots", func(r *Row) { r.Slots++ }, true},
		{"value", func(r *Row) { r.Record.Payload = []byte("v") }, true},
	} {
		if other := with(base, test.change); (other.ID() == base.ID()) != test.same {
			t.Errorf("another %s: ID %x beside %x", test.name, other.ID(), base.ID())
		}
	}
}

func TestMerge(t *testing.T) {
	bare := Row{Record: written(2, 2, "b")}
	noted := *round(0, written(1, 1, "a"), true, bare.Record)
	dropped := func(r Row) Row { return with(r, (*Row).DropValues) }
	for _, test := range []struct {
		name              string
		into, other, want Row
	}{
		{"the same", bare, bare, bare},
		{"gains the value", dropped(bare), bare, bare},
		{"keeps the value", bare, dropped(bare), bare},
		{"gains the note", bare, noted, noted},
		{"keeps the note", noted, bare, noted},
		{"gains the value of a note", dropped(noted), noted, noted},
		{"takes a note at the cost of the value", bare, dropped(noted), dropped(noted)},
		{"does not trade the note for a value", dropped(noted), bare, dropped(noted)},
	} {
		test.into.Slots, test.into.Need = 0b011, 3
		test.other.Slots, test.other.Need = 0b110, 2
		test.want.Slots, test.want.Need = 0b111, 3
		if test.into.Merge(&test.other); !reflect.DeepEqual(test.into, test.want) {
			t.Errorf("%s: %+v, want %+v", test.name, test.into, test.want)
		}
	}
}

func TestDropValues(t *testing.T) {
	a, b := written(1, 1, "a"), written(2, 2, "b")
	for name, row := range map[string]*Row{
		"no note":             stored(2, plain(1, "a")),
		"a tombstone":         stored(2, tombstone(1)),
		"value in the record": round(2, a, true, b),
		"value in the note":   round(2, a, false, b),
	} {
		want, wantAfter := row.Writes()
		for i := range want {
			want[i].Value = nil
		}
		row.DropValues()
		if got, after := row.Writes(); !row.WithoutValue || !reflect.DeepEqual(got, want) || !reflect.DeepEqual(after, wantAfter) {
			t.Errorf("%s: %+v after %v, want %+v after %v", name, got, after, want, wantAfter)
		}
	}
}

func TestSizeBytes(t *testing.T) {
	empty, full := Row{}, Row{Key: []byte("k"), Record: plain(1, "vv"), Note: []byte("nnnn")}
	if empty.SizeBytes() <= 0 || full.SizeBytes() != empty.SizeBytes()+7 {
		t.Errorf("an empty row takes %d bytes, and one with 7 bytes takes %d", empty.SizeBytes(), full.SizeBytes())
	}
}

func TestCompare(t *testing.T) {
	at := func(n int64, rec record.Record) *Row { return &Row{Time: second(n), Record: rec} }
	for _, test := range []struct {
		name string
		a, b *Row
		want int
	}{
		{"by time", at(1, plain(1, "")), at(2, plain(2, "")), -1},
		{"a late row by its arrival", at(2, plain(2, "")), at(9, plain(1, "")), -1},
		{"then by version", at(9, plain(1, "")), at(9, plain(2, "")), -1},
		{"a tombstone after a value", at(1, plain(1, "")), at(1, tombstone(1)), -1},
		{"no expiry after any expiry", at(1, expiring(plain(1, ""), 0, 9)), at(1, plain(1, "")), -1},
		{"not by value", at(1, plain(1, "a")), at(1, plain(1, "b")), 0},
	} {
		if got, back := Compare(test.a, test.b), Compare(test.b, test.a); got != test.want || back != -test.want {
			t.Errorf("%s: %d, and reversed %d; want %d", test.name, got, back, test.want)
		}
	}
}

func TestContent(t *testing.T) {
	rec := tombstone(1)
	noted := round(0, written(1, 1, "a"), false, written(2, 2, "b"))
	for _, test := range []struct {
		name   string
		row    Row
		header string // the bytes before the record
	}{
		{"bare", Row{Record: rec}, "\x01\x00\x00\x00\x00\x00\x00"},
		{"late", Row{Record: rec, Late: true}, "\x01\x01\x00\x00\x00\x00\x00"},
		{"restored", Row{Record: rec, Restored: true}, "\x01\x02\x00\x00\x00\x00\x00"},
		{"without value", Row{Record: rec, WithoutValue: true}, "\x01\x04\x00\x00\x00\x00\x00"},
		{"slots and lock", Row{Record: plain(1, "v"), Slots: 0x8001, Need: 9, Lock: 300}, "\x01\x00\x80\x01\x09\xac\x02\x00"},
		{"note", Row{Record: noted.Record, Note: noted.Note}, "\x01\x00\x00\x00\x00\x00" + string(varint.AppendBytes(nil, noted.Note))},
	} {
		content := test.header + string(record.Encode(test.row.Record))
		if got := test.row.AppendContent([]byte("before")); string(got) != "before"+content {
			t.Errorf("%s: encoded as %q, want %q", test.name, got, "before"+content)
		}
		got, err := Decode(7, 8, []byte("k"), []byte(content))
		if err != nil {
			t.Errorf("%s: %v", test.name, err)
			continue
		}
		want := test.row
		want.Vnode, want.Time, want.Key = 7, 8, []byte("k")
		if record.Compare(got.Record, want.Record) != 0 || !reflect.DeepEqual(with(*got, func(r *Row) { r.Record = want.Record }), want) {
			t.Errorf("%s: decoded as %+v, want %+v", test.name, *got, want)
		}
	}
}

func TestDecodeRefuses(t *testing.T) {
	const header = "\x01\x00\x00\x00\x00"
	rec := string(record.Encode(plain(1, "v")))
	note := func(b string) string { return header + "\x00" + string(varint.AppendBytes(nil, []byte(b))) + rec }
	if _, err := Decode(0, 0, nil, []byte(note("\x00\x02\x01\x01"))); err != nil {
		t.Fatalf("the shortest note: %v", err)
	}
	for name, content := range map[string]string{
		"nothing":                       "",
		"a short header":                header[:4],
		"a newer format":                "\x02" + header[1:] + "\x00\x00" + rec,
		"no lock":                       header,
		"no record":                     header + "\x00\x00",
		"a short record":                header + "\x00\x00" + rec[:3],
		"a note longer than the row":    header + "\x00\x7f" + rec,
		"a note with one time":          note("\x00\x01\x01"),
		"a note with missing times":     note("\x00\x03\x01\x01"),
		"a note with half a write":      note("\x00\x02\x01\x01\x05\x05"),
		"a note with a short value":     note("\x00\x02\x01\x01\x05\x05\x01\x02\x00\x09v"),
		"a value in the record of none": note("\x01\x02\x01\x01"),
	} {
		if row, err := Decode(0, 0, []byte("k"), []byte(content)); !errors.Is(err, ErrCorrupt) || row != nil {
			t.Errorf("%s: %+v, %v", name, row, err)
		}
	}
}
