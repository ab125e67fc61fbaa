package storage

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

var (
	testHead  = partition.HeadKey([]byte("p"))
	testPlace = Place{1, 7}
)

// roundAt returns the accept of a head whose round has written some keys.
func roundAt(at hlc.Timestamp, keys ...string) Write {
	ballot := record.Version{Time: at, Incarnation: 1}
	var rows partition.Rows
	for _, key := range keys {
		row := record.Record{Version: ballot, Kind: record.Value, Ledger: &record.Ledger{Written: ballot}, Payload: []byte(strings.Repeat(key, 100))}
		rows = append(rows, partition.Row{Key: []byte(key), Record: record.Encode(row)})
	}
	head := record.Record{Version: ballot, Ledger: &record.Ledger{}}.WithRows(rows.Encode())
	w := write(string(testHead), record.Encode(head))
	w.Rows, w.IsRound = []changelog.Row{changelog.NewRow(w.Vnode, w.Key, head, nil)}, true
	w.Rows[0].Slots, w.Rows[0].Need = 4, 2
	return w
}

// storeWithRound returns a store that has been opened again after it has accepted a head, so that no cache has that.
func storeWithRound(t *testing.T, w Write) *Store {
	t.Helper()
	disk := vfs.NewMem()
	s := open(t, disk)
	if err := s.Logs.Open(1).KeepRounds(); err != nil {
		t.Fatal(err)
	}
	put(t, s, w)
	closeStore(t, s)
	s = open(t, disk)
	t.Cleanup(func() { closeStore(t, s) })
	if !hasStub(t, s) {
		t.Fatal("the head is stored whole")
	}
	return s
}

func hasStub(t *testing.T, s *Store) bool {
	t.Helper()
	key := appendRecordKey(nil, 1, 7, testHead)
	value, closer, err := s.db.Get(key)
	if err != nil {
		t.Fatal(err)
	}
	defer closer.Close()
	_, isStub := decodeStub(key, value)
	return isStub
}

func wantWholeHead(t *testing.T, s *Store, want []byte) {
	t.Helper()
	var got []byte
	visit := func(_, rec []byte) bool {
		got = bytes.Clone(rec)
		return true
	}
	image := s.Capture()
	defer image.Close()
	reads := map[string]func() error{
		"Get": func() (err error) {
			got, err = s.get(appendRecordKey(nil, 1, 7, testHead))
			return err
		},
		"Scan": func() error {
			return s.Scan(1, []uint32{6, 7}, nil, nil, func(_ uint32, key, rec []byte) bool { return visit(key, rec) })
		},
		"ScanRange": func() error { return s.ScanRange(Range{Place: testPlace, Reverse: true}, visit) },
		"Seek":      func() error { return s.Seek(testPlace, [][]byte{[]byte("absent"), testHead}, visit) },
		"Image": func() (err error) {
			got, err = image.Get(testPlace, testHead)
			return err
		},
	}
	for name, read := range reads {
		got = nil
		if err := read(); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s returns %d bytes of the head, want %d: %v", name, len(got), len(want), err)
		}
	}
}

func TestNoReadSeesAStub(t *testing.T) {
	w := roundAt(hlc.At(1000), "a", "b")
	s := storeWithRound(t, w)
	header, err := s.Header(1, 7, testHead)
	if rec, undecodable := record.Decode(header); cmp.Or(err, undecodable) != nil || !rec.IsOpenHead() || len(rec.Payload) > 0 {
		t.Errorf("the header is %x: %v", header, err)
	}
	wantRecord(t, s, string(testHead), w.Record)
	wantWholeHead(t, s, w.Record)

	whole := open(t, vfs.NewMem())
	defer closeStore(t, whole)
	put(t, whole, write(string(testHead), w.Record))
	own, _, _, err1 := s.Trees.Nodes(t.Context(), testPlace, 0, Root, nil, nil, 1)
	other, _, _, err2 := whole.Trees.Nodes(t.Context(), testPlace, 0, Root, nil, nil, 1)
	if err := cmp.Or(err1, err2); err != nil || fmt.Sprint(own) != fmt.Sprint(other) {
		t.Errorf("the Merkle tree is %v, and that of a replica with the whole head %v: %v", own, other, err)
	}
}

func TestAnEntryIsReadAsItsRows(t *testing.T) {
	w := roundAt(hlc.At(1000), "a", "b", "c")
	s := storeWithRound(t, w)
	log, q := s.Logs.Of(1), RowQuery{Vnodes: []uint32{7}, Start: []byte("b"), Until: hlc.Max, LimitBytes: 1 << 20}
	wantRows := func(what string, got []Row, err error, of Write) {
		t.Helper()
		head, _ := record.Decode(of.Record)
		rows, _ := partition.LogRows(7, head)
		var want []Row
		for _, row := range rows[1:] {
			row.Slots, row.Need = 4, 2
			want = append(want, Row{7, row.Time, row.Key, row.AppendContent(nil)})
		}
		if err != nil || fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("%s: got %v, want %v: %v", what, got, want, err)
		}
	}
	rows, _, err := log.Read(q)
	wantRows("Read", rows, err, w)

	cursor, next := log.Follow(), roundAt(hlc.At(2000), "a", "d")
	put(t, s, next)
	rows, _, err = log.Recent(cursor, q)
	wantRows("Recent", rows, err, next)

	for key, want := range map[string]int{"b": 1, "d": 0} {
		if rows, err := log.Probe(7, hlc.At(1000), []byte(key)); err != nil || len(rows) != want {
			t.Errorf("a probe of %s finds %d rows, want %d: %v", key, len(rows), want, err)
		}
	}
}

// A watch of one key, or of expiries, must not pay for all that the partition writes.
func TestRowsOfAnEntryThatAreNotSelectedAreNotDecoded(t *testing.T) {
	var keys []string
	for i := range 1000 {
		keys = append(keys, fmt.Sprintf("k%03d", i))
	}
	log := storeWithRound(t, roundAt(hlc.At(1000), keys...)).Logs.Of(1)
	read := func(q RowQuery) ([]Row, error) {
		q.Vnodes, q.Until, q.LimitBytes = []uint32{7}, hlc.Max, 1<<20
		rows, _, err := log.Read(q)
		return rows, err
	}
	for _, c := range []struct {
		name string
		rows int
		read func() ([]Row, error)
	}{
		{"one key", 1, func() ([]Row, error) { return read(RowQuery{Start: []byte("k500"), End: []byte("k501")}) }},
		{"traces", 0, func() ([]Row, error) { return read(RowQuery{Traces: true, NoWrites: true}) }},
		{"a probe", 1, func() ([]Row, error) { return log.Probe(7, hlc.At(1000), []byte("k500")) }},
	} {
		allocations := testing.AllocsPerRun(20, func() {
			if rows, err := c.read(); err != nil || len(rows) != c.rows {
				t.Errorf("%s: got %d rows, want %d: %v", c.name, len(rows), c.rows, err)
			}
		})
		if allocations > 100 {
			t.Errorf("%s: %.0f allocations", c.name, allocations)
		}
	}
}

// A source may have a row both as a copy and in an entry of its own. Neither vote may be lost.
func TestCopiesOfOneRowAreMerged(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	first, second := rowAt(7, 1, "k"), rowAt(7, 1, "k")
	first.Slots, second.Slots = 1, 2
	log := s.Logs.Open(1)
	if err := log.Add([]*changelog.Row{first, second}); err != nil {
		t.Fatal(err)
	}
	rows, _, err := log.Read(RowQuery{Vnodes: []uint32{7}, Until: hlc.Max, LimitBytes: 1 << 20})
	if err != nil || len(rows) != 1 {
		t.Fatalf("the log has %d rows: %v", len(rows), err)
	}
	if row, err := changelog.Decode(7, 1, nil, rows[0].Content); err != nil || row.Holders() != 2 {
		t.Errorf("the row is %+v: %v", row, err)
	}
}

func TestAHeadOutlivesItsEntry(t *testing.T) {
	for name, remove := range map[string]func(*Log) error{"trim": func(l *Log) error { return l.Trim(hlc.At(60_000)) }, "drop": (*Log).Drop} {
		t.Run(name, func(t *testing.T) {
			w := roundAt(hlc.At(1000), "a")
			s := storeWithRound(t, w)
			log, before := s.Logs.Of(1), s.Capture()
			defer before.Close()

			suspension := s.latches.suspend(rangeOf(testPlace))
			if err := remove(log); err != nil || log.Oldest() == 0 {
				t.Fatalf("the entry was removed while its vnode was being filled: %v", err)
			}
			suspension.resume()

			if err := remove(log); err != nil || log.Oldest() != 0 {
				t.Fatalf("the log begins at %s: %v", log.Oldest(), err)
			}
			wantWholeHead(t, s, w.Record)
			if got, err := before.Get(testPlace, testHead); err != nil || !bytes.Equal(got, w.Record) {
				t.Errorf("an earlier image has %d bytes of the head: %v", len(got), err)
			}
		})
	}
}

// An accept may arrive between the inlining of the heads and the removal of the entries.
func TestNoStubWhereEntriesAreRemoved(t *testing.T) {
	s := storeWithRound(t, roundAt(hlc.At(1000), "a"))
	if done, err := s.Logs.Of(1).inlineHeads(hlc.At(3000)); !done {
		t.Fatal(err)
	}
	var stubs []bool
	for _, at := range []int64{2000, 4000} {
		put(t, s, roundAt(hlc.At(at), "a"))
		stubs = append(stubs, hasStub(t, s))
	}
	if !slices.Equal(stubs, []bool{false, true}) {
		t.Errorf("the heads before and after that time are stubs: %v", stubs)
	}
}

// Bit rot can take an entry. The replica must not take the head for an empty one.
func TestAStubWithoutItsEntryIsDamage(t *testing.T) {
	w := roundAt(hlc.At(1000), "a")
	s := storeWithRound(t, w)
	if err := s.db.Delete(appendRowKey(nil, 1, &w.Rows[0]), pebble.NoSync); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Get(1, 7, testHead); !errors.Is(err, ErrCorrupt) {
		t.Errorf("the head is read with %v", err)
	}
	repair := write(string(testHead), w.Record)
	repair.Repair = true
	put(t, s, repair)
	wantWholeHead(t, s, w.Record)
}
