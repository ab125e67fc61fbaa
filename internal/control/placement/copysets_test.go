package placement_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// inZones makes nodes that are in some zones in turn.
func inZones(count, zones int) (out []placement.Node) {
	for i := range count {
		out = append(out, placement.Node{ID: uint64(i + 1), Zone: fmt.Sprint("z", i%zones)})
	}
	return out
}

// must returns a function that fails the test if a placement has failed.
func must(t rapid.TB) func(placement.Assignment, error) placement.Assignment {
	return func(a placement.Assignment, err error) placement.Assignment {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return a
	}
}

func sharing(a placement.Assignment, ns []placement.Node, n int) placement.Sharing {
	return placement.SharingOf(a, ns, n)[0]
}

// gained returns how many slots the nodes have gained in sum. No plan with that result moves fewer.
func gained(from, to placement.Assignment) (sum int) {
	before := counts(from, len(from[0]))
	for n, after := range counts(to, len(to[0])) {
		sum += max(0, after-before[n])
	}
	return sum
}

func checkTurns(t rapid.TB, from, to placement.Assignment) {
	t.Helper()
	for v := range to {
		if len(inTurn(from[v], to[v])) > 0 {
			t.Fatalf("vnode %d: %v became %v, so a node would be there twice", v, from[v], to[v])
		}
	}
}

func TestSharing(t *testing.T) {
	ns := inZones(6, 3)
	a := placement.Assignment{{1, 2, 3}, {3, 1, 2}, {4, 5, 6}, {4, 2, 6}}
	got := placement.SharingOf(a, ns, 3, 1, 2, 3)
	if len(got) != 2 {
		t.Fatalf("got %+v, want N=2 and N=3", got)
	}
	if s := got[0]; s.N != 2 || s.Sets != 4 || s.Pairs != 4 || s.PossiblePairs != 8 {
		t.Errorf("five nodes have the first two slots: %+v", s)
	}
	if s := got[1]; s.N != 3 || s.Sets != 3 || s.Pairs != 8 || s.PossiblePairs != 12 {
		t.Errorf("in distinct zones: %+v", s)
	}
	if s := sharing(append(a, []uint64{1, 4, 2}), ns, 3); s.Sets != 4 || s.Pairs != 9 || s.PossiblePairs != 15 {
		t.Errorf("with a pair within a zone: %+v", s)
	}
}

// However a ring in three equal zones came to be, its nodes form sets of three that share nothing with each other.
func TestEqualZonesFormDisjointSets(t *testing.T) {
	for _, tc := range []struct{ nodes, vnodes int }{{6, 256}, {9, 256}, {12, 256}, {12, 2048}, {99, 256}, {99, 1024}} {
		t.Run(fmt.Sprintf("%d nodes, %d vnodes", tc.nodes, tc.vnodes), func(t *testing.T) {
			ok, ns := must(t), inZones(tc.nodes, 3)
			c := placement.Copysets{Nodes: ns, Uses: []int{3}}
			grown := ok(placement.Copysets{Nodes: ns[:3]}.Widen(nil, tc.vnodes, 3))
			for n := 4; n <= len(ns); n++ {
				next := ok(placement.Copysets{Nodes: ns[:n], Uses: c.Uses}.Place(grown))
				if m, least := moved(grown, next), gained(grown, next); m > least+least/20 {
					t.Errorf("node %d moves %d slots, and takes %d", n, m, least)
				}
				grown = next
			}
			scattered := ok(placement.Widen(nil, tc.vnodes, ns, 3))
			if same := ok(c.Place(scattered)); moved(scattered, same) > 0 {
				t.Errorf("%d slots move although no node has come or gone", moved(scattered, same))
			}
			converted := ok(c.Convert(scattered))
			checkTurns(t, scattered, converted)
			for name, a := range map[string]placement.Assignment{"founded": ok(c.Widen(nil, tc.vnodes, 3)), "grown": grown, "converted": converted} {
				checkEven(t, a, ns, c.Uses)
				if s := sharing(a, ns, 3); s.Sets != len(ns)/3 || s.Pairs != len(ns) || s.Scattered() {
					t.Errorf("%s: %+v", name, s)
				}
				if again := ok(c.Convert(a)); moved(a, again) > 0 {
					t.Errorf("%s: a conversion moves %d slots", name, moved(a, again))
				}
			}
		})
	}
}

// Even gives the slots of a dead node to all others of its zone. The next node of that zone takes exactly those.
func TestANewNodeCompletesASet(t *testing.T) {
	ns := inZones(13, 3)
	without := even(t, must(t)(placement.Copysets{Nodes: ns[:12]}.Widen(nil, 256, 3)), ns[1:12], 3)
	whole := must(t)(placement.Copysets{Nodes: ns[1:], Uses: []int{3}}.Place(without))
	if s, m := sharing(whole, ns[1:], 3), moved(without, whole); s.Sets != 4 || m != 64 {
		t.Errorf("%d slots move, and leave %+v", m, s)
	}
}

// A new ring is as good for smaller N as one by Widen, and more slots leave the present ones alone.
func TestCopysetsWiden(t *testing.T) {
	for _, zones := range []int{1, 3, 5} {
		for count := 5; count <= 15; count++ {
			ns := inZones(count, zones)
			c := placement.Copysets{Nodes: ns}
			three := must(t)(c.Widen(nil, 256, 3))
			for n := 1; n <= 3; n++ {
				checkZones(t, three, ns, []int{n})
				checkShares(t, three, ns, n, min(3-n, 1))
			}
			if s := sharing(three, ns, 3); s.Sets > count+1 {
				t.Errorf("%d nodes in %d zones: %+v", count, zones, s)
			}
			five, plain := must(t)(c.Widen(three, 256, 5)), must(t)(placement.Widen(three, 256, ns, 5))
			checkZones(t, five, ns, []int{4, 5})
			for v := range five {
				if !slices.Equal(five[v][:3], three[v]) {
					t.Fatalf("%d nodes in %d zones: %v became %v", count, zones, three[v], five[v])
				}
			}
			if got, most := spread(counts(five, 5), ns), spread(counts(plain, 5), ns); got > most+1 {
				t.Errorf("%d nodes in %d zones: five slots differ by %d between nodes, and by %d without copysets", count, zones, got, most)
			}
		}
	}
}

// For any nodes that come, go and change their zones, with any N in use, Copysets keeps what Even promises.
func TestCopysetsProperties(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		letters := []string{"a", "b", "c", "d", "e"}[:rapid.IntRange(1, 5).Draw(t, "letters")]
		width := rapid.IntRange(1, 5).Draw(t, "width")
		uses := slices.Compact([]int{rapid.IntRange(1, width).Draw(t, "least N"), width})
		draw := func(name string) []placement.Node {
			return nodes(rapid.SliceOfN(rapid.SampledFrom(letters), 2*width, 14).Draw(t, name)...)
		}
		before, after := draw("before"), draw("after")
		was := even(t, empty(1<<rapid.IntRange(4, 7).Draw(t, "bits"), width), before, uses...)
		c, plain := placement.Copysets{Nodes: after, Uses: uses}, even(t, was, after, uses...)
		for _, place := range []func(placement.Assignment) (placement.Assignment, error){c.Place, c.Convert} {
			now := must(t)(place(was))
			checkZones(t, now, after, uses)
			checkTurns(t, was, now)
			for _, n := range uses {
				share, has, had := placement.Shares(after, len(now), n), counts(now, n), counts(plain, n)
				for _, node := range after {
					if s := share[node.Zone]; has[node.ID] < min(s.Least, had[node.ID]) || has[node.ID] > max(s.Most, had[node.ID]) {
						t.Fatalf("first %d slots: node %d has %d, its share is %+v, and Even gives it %d", n, node.ID, has[node.ID], s, had[node.ID])
					}
				}
			}
			if len(uses) == 1 && width > 1 && sharing(now, after, width).Sets > sharing(plain, after, width).Sets {
				t.Fatalf("%+v, and by Even %+v", sharing(now, after, width), sharing(plain, after, width))
			}
			if !cmp.Equal(now, must(t)(place(was))) {
				t.Fatal("the same input gives another result")
			}
		}
	})
}

// A history is a ring with N=3 whose nodes come and go. Each step checks balance, zones and moves.
type history struct {
	t     *testing.T
	ring  placement.Assignment
	nodes []placement.Node
	last  uint64
}

func newHistory(t *testing.T, ns []placement.Node, vnodes int) *history {
	return &history{t, must(t)(placement.Copysets{Nodes: ns}.Widen(nil, vnodes, 3)), ns, uint64(len(ns))}
}

// place plans for the present nodes. It may move a factor of the minimum, unless Even moves more.
func (h *history) place(factor float64) {
	h.t.Helper()
	next := must(h.t)(placement.Copysets{Nodes: h.nodes, Uses: []int{3}}.Place(h.ring))
	checkEven(h.t, next, h.nodes, []int{3})
	checkTurns(h.t, h.ring, next)
	plain := even(h.t, h.ring, h.nodes, 3)
	if m, least := moved(h.ring, next), gained(h.ring, plain); m > max(int(factor*float64(least)), moved(h.ring, plain)) {
		h.t.Fatalf("with %d nodes, %d slots move, and %d have to", len(h.nodes), m, least)
	}
	h.ring = next
}

func (h *history) add(zone string) {
	h.last++
	h.nodes = append(h.nodes, placement.Node{ID: h.last, Zone: zone})
	h.place(1.5)
}

func (h *history) remove(i int) {
	h.nodes = slices.Delete(h.nodes, i, i+1)
	h.place(2.5)
}

func (h *history) replace(i int) {
	h.last++
	h.ring = placement.Substitute(h.ring, h.nodes[i].ID, h.last)
	h.nodes[i].ID = h.last
}

// sizes returns the number of nodes by zone.
func (h *history) sizes() map[string]int {
	sizes := map[string]int{}
	for _, n := range h.nodes {
		sizes[n.Zone]++
	}
	return sizes
}

// step makes a random change. If zones are to stay equal, it adds to a smallest zone and removes from a largest one, as the auto-scaler does.
func (h *history) step(r *rand.Rand, equal bool) {
	sizes, i := h.sizes(), r.IntN(len(h.nodes))
	pick := func(sign int) {
		for _, j := range r.Perm(len(h.nodes)) {
			if equal && sign*sizes[h.nodes[j].Zone] > sign*sizes[h.nodes[i].Zone] {
				i = j
			}
		}
	}
	switch kind := r.IntN(5); {
	case kind == 0:
		h.replace(i)
	case kind <= 2 && len(h.nodes) > 3:
		pick(1)
		h.remove(i)
	default:
		pick(-1)
		h.add(h.nodes[i].Zone)
	}
}

// Over long sequences of additions, removals and replacements, the number of sets and pairs stays proportional to the number of nodes.
func TestCopysetsOverLongSequences(t *testing.T) {
	slow.Long(t) // makes thousands of plans
	for _, tc := range []struct{ nodes, vnodes, steps int }{{3, 256, 200}, {12, 256, 200}, {30, 1024, 100}, {99, 2048, 60}, {1000, 8192, 10}} {
		for _, zones := range []int{1, 3, 5} {
			for _, equal := range []bool{true, false}[:min(zones, 2)] {
				t.Run(fmt.Sprintf("%d nodes, %d zones, equal %t", tc.nodes, zones, equal), func(t *testing.T) {
					h, r := newHistory(t, inZones(tc.nodes, zones), tc.vnodes), rand.New(rand.NewPCG(uint64(tc.nodes), uint64(zones)))
					var sets, pairs, share float64 // the most
					for range tc.steps {
						h.step(r, equal)
						s, n := sharing(h.ring, h.nodes, 3), float64(len(h.nodes))
						sets, pairs, share = max(sets, float64(s.Sets)/n), max(pairs, float64(s.Pairs)/n), max(share, float64(s.Pairs)/float64(s.PossiblePairs))
					}
					t.Logf("at most %.1f sets and %.1f pairs for each node, and %.0f%% of the pairs", sets, pairs, 100*share)
					if sets > 3 || pairs > 6 || equal && tc.nodes >= 99 && share > 0.1 {
						t.Error("that is too much")
					}
				})
			}
		}
	}
}

// A ring that grows node by node has few pairs, whatever its zones.
func TestCopysetsGrow(t *testing.T) {
	slow.Test(t) // makes hundreds of plans
	for _, zones := range []int{1, 2, 3, 5} {
		h := newHistory(t, inZones(3, zones), 1024)
		for _, n := range inZones(99, zones)[3:] {
			h.add(n.Zone)
		}
		if s := sharing(h.ring, h.nodes, 3); s.Pairs > s.PossiblePairs/10 {
			t.Errorf("%d zones: %+v", zones, s)
		}
	}
}

// With weights, nodes stay as close to their shares as Weighted promises, and there are few sets.
func TestCopysetsWithWeights(t *testing.T) {
	for seed := range uint64(8) {
		r, weights := rand.New(rand.NewPCG(seed, 0)), make([]uint64, 256)
		for v := range weights {
			weights[v] = uint64(1e6 * r.ExpFloat64())
		}
		ns := inZones(15, 3)
		c := placement.Copysets{Nodes: ns[:12], Uses: []int{3}, Weights: placement.Holdings{weights}}
		a := must(t)(c.Convert(must(t)(placement.Widen(nil, 256, c.Nodes, 3))))
		for count := 12; count <= 15; count++ {
			c.Nodes = ns[:count]
			next := must(t)(c.Place(a))
			checkTurns(t, a, next)
			a = next
			checkZones(t, a, c.Nodes, c.Uses)
			if again := must(t)(placement.Weighted(a, c.Nodes, c.Uses, c.Weights)); moved(a, again) > 0 {
				t.Errorf("seed %d, %d nodes: Weighted moves %d more slots", seed, count, moved(a, again))
			}
			if s := sharing(a, c.Nodes, 3); s.Pairs > s.PossiblePairs/2 {
				t.Errorf("seed %d, %d nodes: %+v", seed, count, s)
			}
		}
	}
}

// Slots stay in their regions, and the sets are few over all regions, not only within each.
func TestCopysetsInRegions(t *testing.T) {
	for text, zones := range map[string]int{"a=1,b=1,c=1": 1, "a=3,b=3": 3} {
		layout, err := quorum.ParseLayout(text)
		if err != nil {
			t.Fatal(err)
		}
		width := layout.Width()
		var ns []placement.Node
		for range 4 {
			for region := range layout.Regions(width) {
				for z := range zones {
					ns = append(ns, placement.Node{ID: uint64(len(ns) + 1), Zone: fmt.Sprint("z", z), Region: region})
				}
			}
		}
		c := placement.Copysets{Layout: layout, Nodes: ns[:3*width], Uses: []int{width}}
		a := must(t)(c.Widen(nil, 256, width))
		for len(c.Nodes) < len(ns) {
			c.Nodes = ns[:len(c.Nodes)+1]
			a = must(t)(c.Place(a))
		}
		// The second ring was made before the cluster had regions.
		divided := must(t)(c.Convert(must(t)(placement.Widen(nil, 256, ns, width))))
		for v, slots := range slices.Concat(a, divided) {
			sites := map[placement.Node]bool{}
			for slot, id := range slots {
				n := ns[id-1]
				if sites[placement.Node{Zone: n.Zone, Region: n.Region}] = true; n.Region != layout.RegionOf(slot) || len(sites) <= slot {
					t.Fatalf("%s: vnode %d has %v", text, v, slots)
				}
			}
		}
		if s, differ := sharing(a, ns, width), spread(counts(a, width), ns); s.Sets != 4 || differ != 0 {
			t.Errorf("%s: %+v, and nodes differ by %d slots", text, s, differ)
		}
	}
}
