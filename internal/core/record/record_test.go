package record_test

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// golden encodings: on disks and on the wire. A change here is a new format.
var golden = []struct {
	name string
	rec  record.Record
	hex  string
}{
	{
		"value",
		record.Record{Version: record.Version{Time: hlc.At(1767225600000) + 7, Incarnation: 3}, Kind: record.Value, Payload: []byte("hello")},
		"0101" + "019b76daa8000007" + "03" + "68656c6c6f",
	},
	{
		"empty value",
		record.Record{Version: record.Version{Time: 1, Incarnation: 1}, Kind: record.Value, Payload: []byte{}},
		"0101" + "0000000000000001" + "01",
	},
	{
		"value with expiry and a large incarnation",
		record.Record{Version: record.Version{Time: hlc.At(1767225600000), Incarnation: 1<<48 | 300}, Kind: record.Value, ExpiresAt: 1767225660000, Payload: []byte{0}},
		"0111" + "019b76daa8000000" + "ac828080808040" + "e0a4eeb6b733" + "00",
	},
	{
		"tombstone",
		record.Record{Version: record.Version{Time: hlc.Max, Incarnation: 128}, Kind: record.Tombstone},
		"0102" + "ffffffffffffffff" + "8001",
	},
	{
		"value with a changed expiry",
		record.Record{Version: record.Version{Time: hlc.At(1767225600000), Incarnation: 1<<48 | 300, Changed: 1767225601000}, Kind: record.Value, ExpiresAt: 1767225660000, Payload: []byte{0}},
		"0111" + "019b76daa8000000" + "ac8280d8eded4c" + "e0a4eeb6b7b3d0af55" + "00",
	},
	{
		"value that no longer expires",
		record.Record{Version: record.Version{Time: 1, Incarnation: 1, Changed: 1767225601000}, Kind: record.Value, Payload: []byte{}},
		"0111" + "0000000000000001" + "818080d8eded0c" + "ffffffffffffd1af55",
	},
	{
		"value of a conditional namespace",
		record.Record{
			Version: record.Version{Time: 5, Incarnation: 2}, Kind: record.Value, Payload: []byte("hello"),
			Ledger: &record.Ledger{Written: record.Version{Time: 5, Incarnation: 2}},
		},
		"0121" + "0000000000000005" + "02" + "0000" + "68656c6c6f",
	},
	{
		"tombstone that was written again",
		record.Record{
			Version: record.Version{Time: 5, Incarnation: 2}, Kind: record.Tombstone,
			Ledger: &record.Ledger{
				Written: record.Version{Time: 4, Incarnation: 3}, Forgotten: 2,
				Requests: record.Requests(nil).With(record.Request{ID: 1, Contents: 2, Verdict: 3, Version: record.Version{Time: 4, Incarnation: 3}, Number: -1}),
			},
		},
		"0122" + "0000000000000005" + "02" + "03" + "0000000000000004" + "03" + "0000000000000002" + "01" +
			"0000000000000001" + "00000002" + "03" + "0000000000000004" + "0000000000000003" + "ffffffffffffffff",
	},
	{
		"value with fields",
		record.Record{
			Version: record.Version{Time: 1, Incarnation: 1}, Kind: record.Value, Payload: []byte("hello"),
			Fields: record.Fields(nil).With(300, []byte{}).With(99, []byte("ab")),
		},
		"0201" + "0000000000000001" + "01" + "07" + "63026162" + "ac0200" + "68656c6c6f",
	},
	{
		"tombstone with a lock and a mark",
		record.Record{Version: record.Version{Time: 1, Incarnation: 1}, Kind: record.Tombstone}.WithLock(aLock).WithCommitRecords([]record.CommitRecord{aMark}),
		"0202" + "0000000000000001" + "01" + "64" +
			"0135" + "0000000000000001" + "00000002" + "0000000000000003" + "000000000000000506" + "fffffffffffffff9" + "00" + "0000000000000004" + "0166" + "01" + "08" + "6e6577" +
			"022b" + "0000000000000001" + "00000002" + "0000000000000003" + "000000000000000506" + "0000000000000000" + "02" + "0161" + "026263",
	},
}

func TestGoldenEncodings(t *testing.T) {
	for _, tc := range golden {
		t.Run(tc.name, func(t *testing.T) {
			got := record.Encode(tc.rec)
			if hex.EncodeToString(got) != tc.hex {
				t.Fatalf("encoding = %x, want %s", got, tc.hex)
			}
			back, err := record.Decode(got)
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(tc.rec, back); diff != "" {
				t.Fatalf("decoded record differs (-want +got):\n%s", diff)
			}
		})
	}
}

func TestDecodeRefuses(t *testing.T) {
	for _, tc := range []struct {
		name, hex string
		want      error
	}{
		{"nothing", "", record.ErrCorrupt},
		{"format 0", "0001" + "0000000000000001" + "01", record.ErrCorrupt},
		{"a newer format", "0301" + "0000000000000001" + "01", record.ErrNewerFormat},
		{"format 2 without fields", "0201" + "0000000000000001" + "01" + "00", record.ErrCorrupt},
		{"fields in another order", "0201" + "0000000000000001" + "01" + "04" + "0200" + "0100", record.ErrCorrupt},
		{"a field with the number 0", "0201" + "0000000000000001" + "01" + "02" + "0000", record.ErrCorrupt},
		{"a cut field", "0201" + "0000000000000001" + "01" + "02" + "0105" + "61", record.ErrCorrupt},
		{"a short header", "01010000000000000001", record.ErrCorrupt},
		{"an unknown kind", "0103" + "0000000000000001" + "01", record.ErrCorrupt},
		{"kind 0", "0100" + "0000000000000001" + "01", record.ErrCorrupt},
		{"an unknown flag", "0141" + "0000000000000001" + "01", record.ErrCorrupt},
		{"a missing ledger", "0121" + "0000000000000001" + "01", record.ErrCorrupt},
		{"a ledger with the version of its record", "0121" + "0000000000000001" + "01" + "01" + "0000000000000001" + "01" + "00", record.ErrCorrupt},
		{"a ledger that has forgotten nothing", "0121" + "0000000000000001" + "01" + "02" + "0000000000000000" + "00", record.ErrCorrupt},
		{"a ledger with a cut request", "0121" + "0000000000000001" + "01" + "00" + "01" + "0000", record.ErrCorrupt},
		{"a padded incarnation", "0101" + "0000000000000001" + "8100", record.ErrCorrupt},
		{"a cut incarnation", "0101" + "0000000000000001" + "81", record.ErrCorrupt},
		{"a zero expiry", "0111" + "0000000000000001" + "01" + "00", record.ErrCorrupt},
		{"a missing expiry", "0111" + "0000000000000001" + "01", record.ErrCorrupt},
		{"a tombstone with a payload", "0102" + "0000000000000001" + "01" + "61", record.ErrCorrupt},
		{"a change at no time", "0111" + "0000000000000001" + "01" + "ffffffffffff818040", record.ErrCorrupt},
		{"a change to no expiry", "0111" + "0000000000000001" + "01" + "808080808080828040", record.ErrCorrupt},
		{"a tombstone with a changed expiry", "0112" + "0000000000000001" + "01" + "858080808080828040", record.ErrCorrupt},
		{"a tombstone with an expiry", "0112" + "0000000000000001" + "01" + "05", record.ErrCorrupt},
	} {
		t.Run(tc.name, func(t *testing.T) {
			b, err := hex.DecodeString(tc.hex)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := record.Decode(b); !errors.Is(err, tc.want) {
				t.Fatalf("Decode(%s) = %v, want %v", tc.hex, err, tc.want)
			}
		})
	}
}

// drawRecord draws from small sets, so that ties at every level are common.
func drawRecord(t *rapid.T, label string) record.Record {
	r := record.Record{
		Version: record.Version{
			Time:        hlc.Timestamp(rapid.Uint64Range(1, 3).Draw(t, label+".time")),
			Incarnation: rapid.Uint64Range(1, 2).Draw(t, label+".incarnation"),
		},
		Kind: record.Tombstone,
	}
	if rapid.Bool().Draw(t, label+".hasField") {
		r.Fields = r.Fields.With(rapid.Uint64Range(98, 99).Draw(t, label+".field"), []byte{})
	}
	if rapid.Bool().Draw(t, label+".isValue") {
		r.Kind = record.Value
		r.ExpiresAt = rapid.Int64Range(0, 2).Draw(t, label+".expires")
		r.Payload = rapid.SliceOfN(rapid.ByteRange(0, 2), 0, 2).Draw(t, label+".payload")
		if rapid.Bool().Draw(t, label+".isChanged") {
			// Both parts of the time, as it is encoded, are equal or different.
			changed := rapid.Int64Range(1, 2).Draw(t, label+".high")<<19 + rapid.Int64Range(0, 1).Draw(t, label+".low")
			var ok bool
			if r, ok = r.Expiring(r.ExpiresAt, changed); !ok {
				t.Fatalf("the expiry of %v cannot be changed", r)
			}
		}
	}
	return r
}

func TestFields(t *testing.T) {
	f := record.Fields(nil).With(3, []byte("c")).With(1, []byte("a")).With(2, []byte("b")).With(3, []byte("d")).With(1, nil)
	if string(f.Get(3)) != "d" || string(f.Get(2)) != "b" || f.Get(1) != nil {
		t.Errorf("fields are %x", f)
	}
	if f = f.With(2, nil).With(3, nil); f != nil {
		t.Errorf("without any, fields are %x", f)
	}
}

// Invariant JoinInAnyOrder.
func TestJoinLaws(t *testing.T) {
	join := func(t *rapid.T, a, b []byte) []byte {
		j, err := record.Join(a, b)
		if err != nil {
			t.Fatal(err)
		}
		return j
	}
	rapid.Check(t, func(t *rapid.T) {
		a := record.Encode(drawRecord(t, "a"))
		b := record.Encode(drawRecord(t, "b"))
		c := record.Encode(drawRecord(t, "c"))
		if !bytes.Equal(join(t, a, b), join(t, b, a)) {
			t.Fatal("join is not commutative")
		}
		if !bytes.Equal(join(t, join(t, a, b), c), join(t, a, join(t, b, c))) {
			t.Fatal("join is not associative")
		}
		if !bytes.Equal(join(t, a, a), a) {
			t.Fatal("join is not idempotent")
		}
	})
}

func TestJoinOrder(t *testing.T) {
	at := func(time hlc.Timestamp, inc uint64) record.Version {
		return record.Version{Time: time, Incarnation: inc}
	}
	changed := func(v record.Version, at int64) record.Version {
		v.Changed = at
		return v
	}
	// Each record loses to the next.
	ascending := []record.Record{
		{Version: at(1, 9), Kind: record.Tombstone},
		{Version: at(2, 1), Kind: record.Value, ExpiresAt: 5, Payload: []byte("z")},
		{Version: at(2, 1), Kind: record.Value, ExpiresAt: 6, Payload: []byte("a")},
		{Version: at(2, 1), Kind: record.Value, Payload: []byte("a")},
		{Version: at(2, 1), Kind: record.Value, Payload: []byte("ab")},
		{Version: at(2, 1), Kind: record.Tombstone},
		{Version: changed(at(2, 1), 7), Kind: record.Value, ExpiresAt: 5, Payload: []byte("ab")},
		{Version: changed(at(2, 1), 7), Kind: record.Value, ExpiresAt: 6, Payload: []byte("ab")},
		{Version: changed(at(2, 1), 7), Kind: record.Value, Payload: []byte("ab")},
		{Version: changed(at(2, 1), 8), Kind: record.Value, ExpiresAt: 1, Payload: []byte("ab")},
		{Version: at(2, 2), Kind: record.Value, ExpiresAt: 1},
	}
	for i := range ascending {
		for j := range ascending {
			want := 0
			if i < j {
				want = -1
			} else if i > j {
				want = 1
			}
			if got := record.Compare(ascending[i], ascending[j]); got != want {
				t.Errorf("Compare(%d, %d) = %d, want %d", i, j, got, want)
			}
		}
	}
}

// released is the order in which released software (commit 242c3a7) joins encoded values, and the expiry
// that it sees.
func released(t *rapid.T, b []byte) (order []uint64, payload []byte, expiresAt uint64) {
	if b[0] != 1 || b[1]&^0x10 != 1 {
		t.Fatalf("released software cuts %x out of the store", b)
	}
	incarnation, n := binary.Uvarint(b[10:])
	rest := b[10+n:]
	if b[1]&0x10 != 0 {
		expiresAt, n = binary.Uvarint(rest)
		if rest = rest[n:]; expiresAt == 0 || int64(expiresAt) < 0 {
			t.Fatalf("released software cuts %x out of the store", b)
		}
	}
	return []uint64{binary.BigEndian.Uint64(b[2:]), incarnation, expiresAt - 1}, rest, expiresAt
}

// Released software reads a changed record, and joins those of one write as this does. It takes none for
// expired that is not.
func TestReleasedSoftwareJoinsChanges(t *testing.T) {
	const now = 1767225600000
	rapid.Check(t, func(t *rapid.T) {
		first := record.Record{
			Version: record.Version{Time: hlc.At(now), Incarnation: rapid.SampledFrom([]uint64{1, 1<<24 - 1, 3<<48 | 5}).Draw(t, "incarnation")},
			Kind:    record.Value, ExpiresAt: rapid.SampledFrom([]int64{0, now + 5}).Draw(t, "expires"), Payload: []byte("value"),
		}
		versions := []record.Record{first}
		for range 2 {
			expires := rapid.SampledFrom([]int64{0, now + 1, now + 100*365*86_400_000}).Draw(t, "expires")
			next, ok := first.Expiring(expires, now+rapid.Int64Range(0, 1<<20).Draw(t, "changed"))
			if !ok {
				t.Fatal("the expiry cannot be changed")
			}
			versions = append(versions, next)
		}
		for _, a := range versions {
			orderA, payload, expires := released(t, record.Encode(a))
			if !bytes.Equal(payload, a.Payload) || expires != 0 && int64(expires) < a.ExpiresAt {
				t.Fatalf("%v is read as %q, expiring at %d", a, payload, expires)
			}
			for _, b := range versions {
				orderB, _, _ := released(t, record.Encode(b))
				if got, want := slices.Compare(orderA, orderB), record.Compare(a, b); got != want {
					t.Fatalf("%v and %v compare as %d, want %d", a, b, got, want)
				}
			}
		}
	})
}

func TestExpiringWhatDoesNotFit(t *testing.T) {
	const last = 1<<43 - 1 // in the year 2248
	r := record.Record{Version: record.Version{Time: 1, Incarnation: 1<<24 - 1}, Kind: record.Value}
	if _, ok := r.Expiring(last-1, last); !ok {
		t.Error("the last expiry that fits is refused")
	}
	if _, ok := r.Expiring(last, 1); ok {
		t.Error("an expiry that would be taken for never is encoded")
	}
	if _, ok := r.Expiring(1, last+1); ok {
		t.Error("the time of a change is cut")
	}
	r.Version.Incarnation++
	if _, ok := r.Expiring(1, 1); ok {
		t.Error("an incarnation is overwritten")
	}
}

func TestIsLive(t *testing.T) {
	r := record.Record{Kind: record.Value, ExpiresAt: 100}
	if !r.IsLive(99) || r.IsLive(100) {
		t.Error("a value is served up to, not including, its expiry")
	}
	r.ExpiresAt = 0
	if !r.IsLive(1 << 60) {
		t.Error("a value without expiry is served for ever")
	}
	if (record.Record{Kind: record.Tombstone}).IsLive(0) {
		t.Error("a tombstone is never served")
	}
}

// Whatever decodes has one encoding.
func FuzzDecode(f *testing.F) {
	for _, g := range golden {
		b, err := hex.DecodeString(g.hex)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := record.Decode(b)
		if err != nil {
			return
		}
		if again := record.Encode(r); !bytes.Equal(again, b) {
			t.Fatalf("%x decodes and encodes to %x", b, again)
		}
	})
}
