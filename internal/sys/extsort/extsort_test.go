package extsort

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
)

func TestSorted(t *testing.T) {
	for _, c := range []struct {
		name                       string
		memory, pairs, keys, fails int
		levels                     int
	}{
		{"nothing", 1 << 20, 0, 1, 0, 0},
		{"in memory", 1 << 20, 1000, 300, 0, 0},
		{"some runs", 16 << 10, 5000, 3000, 0, 1},
		{"three levels", 1, fanIn*fanIn + 200, 500, 0, 3},
		{"the disk is full in a run", 16 << 10, 5000, 3000, 300, 1},
		{"the disk is full in a merge", 1, 5000, 3000, 2*fanIn + 20, 2},
	} {
		t.Run(c.name, func(t *testing.T) {
			writes, leftOut, full := 0, 0, errors.New("full")
			s := New(Config{
				MemoryBytes: c.memory, Dir: t.TempDir(),
				Replaces: func(later, earlier []byte) bool { leftOut++; return later[0] >= earlier[0] },
				Codec: Codec{Seal: func(b []byte) ([]byte, error) {
					if writes++; writes == c.fails {
						return nil, full
					}
					return b, nil
				}},
			})
			defer s.Close()
			r, want, added := rand.New(rand.NewPCG(1, 2)), map[string][]byte{}, 0
			var err error
			for ; added < c.pairs && err == nil; added++ {
				key := fmt.Sprint([]string{"", "a long prefix "}[r.IntN(2)], r.IntN(c.keys))[r.IntN(2):] // some are empty
				value := fmt.Appendf([]byte{byte(r.IntN(3))}, "%*d", r.IntN(200), added)
				if old, ok := want[key]; !ok || value[0] >= old[0] {
					want[key] = value
				}
				err = s.Add([]byte(key), value)
			}
			if errors.Is(err, full) != (c.fails > 0) || len(s.levels) != c.levels {
				t.Fatalf("%d levels, %v", len(s.levels), err)
			}
			next := s.Sorted()
			for _, k := range slices.Sorted(maps.Keys(want)) {
				if key, value, err := next(); err != nil || key == nil || string(key) != k || !bytes.Equal(value, want[k]) {
					t.Fatalf("got %q = %q, %v; want %q = %q", key, value, err, k, want[k])
				}
			}
			if key, _, err := next(); key != nil || err != nil {
				t.Errorf("after the last pair: %q, %v", key, err)
			}
			if c.fails == 0 && leftOut != added-len(want) {
				t.Errorf("Replaces was called %d times for %d pairs that were left out", leftOut, added-len(want))
			}
		})
	}
}

func FuzzCutPair(f *testing.F) {
	f.Add((&pair{key: []byte("k"), value: []byte("v")}).appendTo(nil))
	f.Add([]byte{9, 1})
	f.Fuzz(func(t *testing.T, b []byte) {
		if p, rest, err := cutPair(b); err == nil && len(p.key)+len(p.value)+len(rest) >= len(b) {
			t.Errorf("%q makes %v and %q", b, p, rest)
		}
	})
}
