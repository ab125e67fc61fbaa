package sim

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// Pair is two features, in the order of the draw.
type Pair string

// PairOf returns the pair of two features, of which a comes first in the draw.
func PairOf(a, b Feature) Pair { return Pair(a + " and " + b) }

// PairsAmong returns all pairs of some features, which are in the order of the draw.
func PairsAmong(features []Feature) (pairs []Pair) {
	for i, a := range features {
		for _, b := range features[i+1:] {
			pairs = append(pairs, PairOf(a, b))
		}
	}
	return pairs
}

// Pairs returns the pairs of features that the product runs at the same time.
func Pairs() (pairs []Pair) {
	all := entries()
	for i, a := range all {
		for _, b := range all[i+1:] {
			if b.unlike != a.feature {
				pairs = append(pairs, PairOf(a.feature, b.feature))
			}
		}
	}
	return pairs
}

// timeline notes when features are at work. It goes by what happens, not by what was drawn: an operation that is refused counts for nothing.
type timeline struct {
	mu sync.Mutex
	// open counts the operations that are under way. touched has the features that were at work since the last sample.
	open    map[Feature]int
	touched map[Feature]bool
}

func newTimeline() *timeline {
	return &timeline{open: map[Feature]int{}, touched: map[Feature]bool{}}
}

// begin notes that a feature is at work until end is called.
func (l *timeline) begin(f Feature) (end func()) {
	l.add(f, 1)
	return func() { l.add(f, -1) }
}

// touch notes that a feature is at work now.
func (l *timeline) touch(f Feature) { l.add(f, 0) }

func (l *timeline) add(f Feature, operations int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.open[f] += operations
	l.touched[f] = true
}

// sample returns the features that were at work since its last call, in the order of the draw.
func (l *timeline) sample() []Feature {
	l.mu.Lock()
	defer l.mu.Unlock()
	atWork := slices.DeleteFunc(Features(), func(f Feature) bool { return !l.touched[f] && l.open[f] == 0 })
	clear(l.touched)
	return atWork
}

// countOverlaps counts the seconds in which two features are at work, until ctx ends.
func (r *run) countOverlaps(ctx context.Context) {
	for ; ctx.Err() == nil; time.Sleep(time.Second) {
		for _, s := range r.sites {
			r.touchByTopology(s.topology())
		}
		for _, pair := range PairsAmong(r.timeline.sample()) {
			r.report.Overlaps[pair]++
		}
	}
}

// touchByTopology notes the features that a topology shows at work.
func (r *run) touchByTopology(t *topology.Topology) {
	anyNamespace := func(is func(topology.Namespace) bool) bool { return slices.ContainsFunc(t.Namespaces, is) }
	changesN := anyNamespace(func(ns topology.Namespace) bool { return ns.AlsoN != 0 && ns.AlsoN != ns.N })
	moves := hasMoves(t) && !changesN
	for feature, atWork := range map[Feature]bool{
		Conversions: anyNamespace(func(ns topology.Namespace) bool { return isConverted(t, ns.Name) }),
		Standbys:    anyNamespace(func(ns topology.Namespace) bool { return ns.Standby.Role == topology.Following }),
		Links:       len(t.Links) > 0,
		Eviction:    anyNamespace(func(ns topology.Namespace) bool { return ns.Limits.Evict }),
		ReadOnly:    anyNamespace(func(ns topology.Namespace) bool { return ns.ReadOnly && isTenant(ns.Name) }),
		RingChanges: moves,
		ChangesOfN:  changesN,
		AutoScaler:  moves && r.fleet != nil && t.ClusterID == r.home().topology().ClusterID,
		Shards:      anyNamespace(func(ns topology.Namespace) bool { return ns.IsSharded() && isTenant(ns.Name) }),
		Reports:     anyNamespace(func(ns topology.Namespace) bool { return ns.Reporting.Copies > 0 }),
	} {
		if atWork {
			r.timeline.touch(feature)
		}
	}
}

func hasMoves(t *topology.Topology) bool {
	return slices.ContainsFunc(t.Ring, func(v topology.Vnode) bool { return v.Moving() >= 0 })
}
