package census

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
)

var bounds = [][]byte{nil, []byte("c"), []byte("d"), []byte("z")}

// replica is a store with its census.
type replica struct {
	*Census
	rows map[string]Row
	now  int64
	time hlc.Timestamp
}

func (r *replica) write(key string, is Row) {
	r.Note([]byte(key), r.rows[key], is)
	if delete(r.rows, key); is.exists() {
		r.rows[key] = is
	}
}

func (r *replica) within(keys partition.KeyRange) (rows []Row) {
	for _, key := range slices.Sorted(maps.Keys(r.rows)) {
		if keys.Has([]byte(key)) {
			rows = append(rows, r.rows[key])
		}
	}
	return rows
}

func (r *replica) step() bool {
	keys, ok := r.Due()
	if !ok {
		return false
	}
	rows := r.within(keys)
	if len(rows) > BlockRecords {
		rows, keys.End = rows[:BlockRecords], rows[BlockRecords].Key
	}
	r.Read(keys, rows)
	return true
}

// tallies counts the rows themselves.
func (r *replica) tallies() (all []SectionTally) {
	for i, start := range bounds[:len(bounds)-1] {
		sum := SectionTally{Start: start}
		for _, row := range r.within(partition.KeyRange{Start: start, End: bounds[i+1]}) {
			if row.IsCountedAt(r.now) {
				sum.Add(1, row.Tally())
			}
		}
		if sum.Keys > 0 {
			all = append(all, sum)
		}
	}
	return all
}

// Whatever is written, expires or is cleared while a census reads its blocks, it gives the tallies of the rows, or none.
func TestCensusFollowsTheRows(t *testing.T) {
	defer func(records int) { BlockRecords = records }(BlockRecords)
	BlockRecords = 4
	lifetimes := []time.Duration{-time.Hour, 0, 50 * time.Millisecond, time.Second, 5 * time.Minute, 90 * time.Minute, 3 * time.Hour, 24 * time.Hour}
	keys := rapid.StringMatching(`[a-e][a-h]`)
	rapid.Check(t, func(t *rapid.T) {
		r := &replica{rows: map[string]Row{}, now: 1e12}
		r.Census = New(bounds, r.now)
		t.Repeat(map[string]func(*rapid.T){
			"write": func(t *rapid.T) {
				for _, key := range rapid.SliceOfN(keys, 1, 12).Draw(t, "keys") {
					r.time++
					row := Row{Key: []byte(key), Time: r.time, HasValue: rapid.IntRange(0, 3).Draw(t, "has value") > 0}
					if lifetime := rapid.SampledFrom(lifetimes).Draw(t, "lifetime"); lifetime != 0 && row.HasValue {
						row.ExpiresAt = r.now + lifetime.Milliseconds()
					}
					r.write(key, row)
				}
			},
			"collect": func(*rapid.T) {
				for key, row := range r.rows {
					if !row.IsCountedAt(r.now) {
						r.write(key, Row{})
					}
				}
			},
			"clear": func(t *rapid.T) {
				i := rapid.IntRange(0, 2).Draw(t, "section")
				cleared := partition.RangeTombstone{KeyRange: partition.KeyRange{Start: bounds[i], End: bounds[i+1]}, Time: r.time + hlc.Timestamp(rapid.IntRange(0, 1).Draw(t, "later"))}
				if !r.Clear(cleared) {
					return
				}
				for _, row := range r.within(cleared.KeyRange) {
					if row.Time >= cleared.Time {
						t.Fatalf("%q is later than the range tombstone", row.Key)
					}
					delete(r.rows, string(row.Key))
				}
			},
			"wait":    func(t *rapid.T) { r.now += rapid.SampledFrom(lifetimes[2:]).Draw(t, "time").Milliseconds() },
			"advance": func(*rapid.T) { r.Advance(r.now) },
			"step":    func(*rapid.T) { r.step() },
			"rest":    r.checkAtRest,
			"": func(t *rapid.T) {
				if got, ok := r.Tallies(r.now, nil); ok && fmt.Sprint(got) != fmt.Sprint(r.tallies()) {
					t.Fatalf("the tallies are %v, want %v", got, r.tallies())
				}
			},
		})
	})
}

// checkAtRest checks that the steps end, and that the census then knows its tallies, and finds each live key in a small block.
func (r *replica) checkAtRest(t *rapid.T) {
	r.Advance(r.now)
	for steps := 0; r.step(); steps++ {
		if steps > 200 {
			t.Fatal("the steps do not end")
		}
	}
	if _, ok := r.Tallies(r.now, nil); !ok {
		t.Fatal("the tallies are not known")
	}
	all := []partition.KeyRange{{End: bounds[len(bounds)-1]}}
	found := map[string]bool{}
	for random := range uint64(len(r.rows)) {
		block, _ := r.Pick(all, r.now, nil, random)
		rows := r.within(block)
		if len(rows) > 2*BlockRecords {
			t.Fatalf("a block has %d records", len(rows))
		}
		for _, row := range rows {
			found[string(row.Key)] = true
		}
	}
	for key, row := range r.rows {
		if row.IsCountedAt(r.now) && !found[key] {
			t.Fatalf("%q is never picked", key)
		}
	}
}

func TestExpiriesFarAheadTakeNoMemory(t *testing.T) {
	c := New(bounds, 0)
	c.Read(partition.KeyRange{End: bounds[3]}, nil)
	for i := range int64(1000) {
		key := fmt.Append(nil, "a", i)
		c.Note(key, Row{}, Row{Key: key, HasValue: true, ExpiresAt: (horizonTicks + 1 + i) * TickMillis})
	}
	if tallies, _ := c.Tallies(0, nil); tallies[0].Keys != 1000 || len(c.sections[0].expiries) != 0 {
		t.Errorf("%v are counted with %d expiries in memory, want 1000 with none", tallies, len(c.sections[0].expiries))
	}
}
