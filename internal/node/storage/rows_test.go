package storage

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"pgregory.net/rapid"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

func rowAt(vnode uint32, at hlc.Timestamp, key string) *changelog.Row {
	rec := record.Record{Kind: record.Value, Version: record.Version{Time: at, Incarnation: 1}, Payload: []byte(strings.Repeat("v", 50))}
	return new(changelog.NewRow(vnode, []byte(key), rec, nil))
}

// Pages of any size have each selected row once.
func TestRowsInPages(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	namespace := uint32(0)
	rapid.Check(t, func(t *rapid.T) {
		namespace++
		moment := rapid.Custom(func(t *rapid.T) hlc.Timestamp { // many are equal, or at the border of a period
			return hlc.Timestamp(rapid.IntRange(1, 4).Draw(t, "period")<<periodBits + rapid.IntRange(-2, 2).Draw(t, "offset"))
		})
		q := RowQuery{After: moment.Draw(t, "after"), Until: moment.Draw(t, "until"), Start: []byte("1"), LimitBytes: rapid.IntRange(1, 1000).Draw(t, "limit")}
		q.Vnodes = slices.Sorted(slices.Values(rapid.SliceOfDistinct(rapid.Uint32Range(0, 4), rapid.ID).Draw(t, "vnodes")))
		listed := rapid.SliceOfDistinct(rapid.StringMatching(`[1-5]?[0-9]`), rapid.ID).Draw(t, "keys")
		for _, key := range slices.Sorted(slices.Values(listed)) {
			q.Keys = append(q.Keys, []byte(key))
		}
		log := s.Logs.Open(namespace)
		var want, got []string
		for i := range rapid.IntRange(0, 60).Draw(t, "rows") {
			r := rowAt(rapid.Uint32Range(0, 4).Draw(t, "vnode"), moment.Draw(t, "time"), fmt.Sprint(i))
			if err := log.Add([]*changelog.Row{r}); err != nil {
				t.Fatal(err)
			}
			isListed := len(listed) == 0 || slices.Contains(listed, string(r.Key))
			if isListed && slices.Contains(q.Vnodes, r.Vnode) && r.Time > q.After && r.Time <= q.Until && i > 0 {
				want = append(want, string(r.Key))
			}
		}
		for {
			rows, cut, err := log.Read(q)
			if err != nil || cut != 0 && cut <= q.After {
				t.Fatalf("a page after %s is cut at %s: %v", q.After, cut, err)
			}
			for _, r := range rows {
				if got = append(got, string(r.Key)); r.Time > cmp.Or(cut, q.Until) {
					t.Fatalf("a page that is cut at %s has a row at %s", cut, r.Time)
				}
			}
			if q.After = cut; cut == 0 {
				break
			}
		}
		if slices.Sort(got); !slices.Equal(got, slices.Sorted(slices.Values(want))) {
			t.Fatalf("got %v, want %v", got, want)
		}
	})
}

// Bit rot in a log costs its older rows, and not the store.
func TestDamagedLogBeginsAnew(t *testing.T) {
	slow.Test(t)
	disk := vfs.NewCrashableMem()
	s := open(t, disk)
	var rows []*changelog.Row
	for i := range 4000 {
		rows = append(rows, rowAt(0, hlc.At(int64(i+1)*1000), fmt.Sprint(i)))
	}
	if err := cmp.Or(s.ReserveClock(hlc.At(5_000_000)), s.db.Flush(), s.Logs.Open(1).Add(rows), s.db.Flush()); err != nil {
		t.Fatal(err)
	}
	closeStore(t, s)
	path, size := largestTable(t, disk)
	rot(t, disk, path, size/2)
	s = open(t, disk)
	defer closeStore(t, s)
	log, q := s.Logs.Of(1), RowQuery{Vnodes: []uint32{0}, Until: hlc.Max, LimitBytes: 1 << 30}
	if _, _, err := log.Read(q); err == nil {
		t.Fatal("damaged rows were read")
	}
	if err := s.BitRot.Repair(t.Context(), anyKey); err != nil || s.BitRot.Damage() != "" {
		t.Fatalf("mend: %v; damage: %s", err, s.BitRot.Damage())
	}
	q.After = log.Begins(0)
	left, _, err := log.Read(q)
	if want := 4000 - int(q.After.Millis()/1000); err != nil || len(left) != want || want == 0 || want == 4000 {
		t.Errorf("the log begins at %s and has %d rows, want %d: %v", q.After, len(left), want, err)
	}
}
