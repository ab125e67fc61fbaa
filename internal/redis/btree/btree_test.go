package btree

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

type memory struct {
	pages         map[uint64][]byte
	last          uint64
	reads, writes int
	writtenBytes  int
}

func (m *memory) Read(n uint64) []byte { m.reads++; return m.pages[n] }
func (m *memory) Allocate() uint64     { m.last++; return m.last }

func (m *memory) Write(n uint64, page []byte) {
	m.writtenBytes += len(page)
	if m.pages[n], m.writes = page, m.writes+1; page == nil {
		delete(m.pages, n)
	}
}

func newTree() (*Tree, *memory) {
	m := &memory{pages: map[uint64][]byte{}}
	return &Tree{Pages: m}, m
}

// check compares a random range with a model, and looks for pages that nothing refers to.
func check(t *testing.T, tree *Tree, m *memory, model []string, rng *rand.Rand) {
	t.Helper()
	from, reverse := rng.IntN(len(model)+1), rng.IntN(2) == 0
	to := from + rng.IntN(len(model)-from+1)
	var got []string
	for key, value := range tree.Range(from, to, reverse) {
		got = append(got, string(key)+string(value))
	}
	if reverse {
		slices.Reverse(got)
	}
	m.reads = 0
	for range tree.Range(0, tree.Len, false) {
	}
	if !slices.Equal(got, model[from:to]) || tree.Len != len(model) || m.reads != len(m.pages) {
		t.Fatalf("%d entries in [%d, %d) of %d, and of %d in the model; %d of %d pages are in use", len(got), from, to, tree.Len, len(model), m.reads, len(m.pages))
	}
}

func TestLikeASlice(t *testing.T) {
	for seed := range uint64(8) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			tree, m := newTree()
			rng, keyed, model := rand.New(rand.NewPCG(seed, 1)), seed%2 == 0, []string{}
			for i := 0; i < 4000 || len(model) > 0; i++ {
				word := strings.Repeat("x", []int{0, 150, 900, 3000}[seed/2]*rng.IntN(3)) + fmt.Sprint(rng.IntN(3000))
				at, has := slices.BinarySearch(model, word)
				if _, found := tree.Get([]byte(word)); keyed && (found != has || tree.Rank([]byte(word)) != at) {
					t.Fatalf("step %d: a key is not at rank %d", i, at)
				}
				switch other := []int{0, len(model), rng.IntN(len(model) + 1)}[rng.IntN(3)]; {
				case i >= 4000 || rng.IntN(60) == 0:
					to := min(other+rng.IntN(30), len(model))
					tree.DeleteRange(other, to)
					model = slices.Delete(model, other, to)
				case !keyed:
					tree.InsertAt(other, nil, []byte(word))
					model = slices.Insert(model, other, word)
				case tree.Delete([]byte(word)):
					model = slices.Delete(model, at, at+1)
				default:
					tree.Put([]byte(word), nil)
					model = slices.Insert(model, at, word)
				}
				if i%50 == 0 || len(model) == 0 {
					check(t, tree, m, model, rng)
				}
			}
		})
	}
}

func TestAChangeTouchesOnePath(t *testing.T) {
	tree, m := newTree()
	const n = 50_000
	for i := range uint64(n) {
		tree.Put(binary.BigEndian.AppendUint64(nil, i*0x9e3779b97f4a7c15), make([]byte, 20))
	}
	if m.reads > 3*n || m.writes > 3*n || m.writtenBytes > 800*n || len(m.pages) > n/10 {
		t.Errorf("%d puts have read %d pages, written %d with %d bytes, and left %d", n, m.reads, m.writes, m.writtenBytes, len(m.pages))
	}
}

func FuzzDamagedPages(f *testing.F) {
	f.Add(appendChild(appendChild([]byte{1}, nil, 1, 1), []byte("b"), 1, 2), appendEntry([]byte{0}, []byte("a"), nil), uint8(3))
	f.Fuzz(func(t *testing.T, root, page []byte, n uint8) {
		defer func() {
			if cause := recover(); cause != nil && cause != ErrDamaged {
				panic(cause)
			}
		}()
		tree, m := newTree()
		tree.Root, tree.Len, m.pages[1], m.last = root, int(n), page, 1
		for range tree.Range(0, tree.Len, n%2 == 0) {
		}
		tree.Put([]byte("k"), make([]byte, 40*int(n)))
		tree.DeleteRange(tree.Len/2, tree.Len)
	})
}

func TestLoadAndCut(t *testing.T) {
	for seed := range uint64(40) {
		tree, m := newTree()
		rng, model := rand.New(rand.NewPCG(seed, 2)), []string{}
		for i := range rng.IntN(1 << (seed % 14)) {
			model = append(model, fmt.Sprintf("%06d", i)+strings.Repeat("x", rng.IntN(1+int(seed%3)*300)))
		}
		tree.Load(func(yield func(key, value []byte) bool) {
			for i := 0; i < len(model) && yield([]byte(model[i]), nil); i++ {
			}
		})
		for check(t, tree, m, model, rng); len(model) > 0; check(t, tree, m, model, rng) {
			from := rng.IntN(len(model))
			to := from + 1 + rng.IntN(len(model)-from)
			var dropped [][]byte
			var removed []string
			m.reads = 0
			tree.Cut(from, to, func(node []byte) { dropped = append(dropped, node) }, func(key []byte) { removed = append(removed, string(key)) })
			if m.reads > 30 {
				t.Fatalf("seed %d: cutting %d entries has read %d pages", seed, to-from, m.reads)
			}
			for ; len(dropped) > 0; dropped = dropped[1:] {
				children, leaves := Children(dropped[0])
				for _, n := range children {
					if !leaves {
						dropped = append(dropped, m.pages[n])
					} else {
						for key := range Keys(m.pages[n]) {
							removed = append(removed, string(key))
						}
					}
					delete(m.pages, n)
				}
			}
			if slices.Sort(removed); !slices.Equal(removed, model[from:to]) {
				t.Fatalf("seed %d: cutting [%d, %d) has removed %d entries", seed, from, to, len(removed))
			}
			if model = slices.Delete(model, from, to); from < len(model) && tree.Rank([]byte(model[from])) != from {
				t.Fatalf("seed %d: the entry after a cut is not found", seed)
			}
		}
	}
}

// A page of another time is a good node, but has too few entries.
func TestARangeNoticesAStalePage(t *testing.T) {
	tree, m := newTree()
	for i := range 1000 {
		tree.InsertAt(i, nil, []byte("an element"))
	}
	stale := maps.Clone(m.pages)
	tree.InsertAt(500, nil, []byte("lost"))
	maps.Copy(m.pages, stale)
	for _, reverse := range []bool{false, true} {
		func() {
			defer func() {
				if cause := recover(); cause != ErrDamaged {
					t.Errorf("reverse %t: %v", reverse, cause)
				}
			}()
			for range tree.Range(0, tree.Len, reverse) {
			}
		}()
	}
}
