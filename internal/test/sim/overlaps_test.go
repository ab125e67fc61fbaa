package sim_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/sim"
)

const (
	// maxFurtherSeeds is how many seeds may run for the pairs of features that the first seeds have missed.
	maxFurtherSeeds = 64
	// candidates is the number of consecutive seeds among which each further seed is chosen.
	candidates = 200
)

// reachAllPairs runs seeds from next on that draw the pairs which are still missing, until all have overlapped.
func (s *totals) reachAllPairs(t *testing.T, next uint64, run func(seed uint64)) {
	forEach(maxFurtherSeeds, func(i int) {
		if missed := s.missedPairs(); len(missed) > 0 {
			run(seedFor(missed, next+uint64(i*candidates)))
		}
	})
	if missed := s.missedPairs(); len(missed) > 0 {
		t.Errorf("in %d seeds, these features were never at work at the same time: %q", s.seeds, missed)
	}
}

func (s *totals) missedPairs() []sim.Pair {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(sim.Pairs(), func(p sim.Pair) bool { return s.overlaps[p] > 0 })
}

// seedFor returns the candidate from first on that draws the most of some pairs.
func seedFor(wanted []sim.Pair, first uint64) (best uint64) {
	most := -1
	for seed := first; seed < first+candidates; seed++ {
		drawn := sim.PairsAmong(sim.RunConfig{Seed: seed}.Drawn().Features)
		useful := slices.DeleteFunc(drawn, func(p sim.Pair) bool { return !slices.Contains(wanted, p) })
		if len(useful) > most {
			best, most = seed, len(useful)
		}
	}
	return best
}

// pairs writes in how many seeds each two features have overlapped. A dash marks two that the product keeps apart.
func (s *totals) pairs(b *strings.Builder) {
	features := sim.Features()
	fmt.Fprintf(b, "  %-17s", "seeds with both")
	for i := range features[:len(features)-1] {
		fmt.Fprintf(b, "%4d", i+1)
	}
	for i, later := range features {
		fmt.Fprintf(b, "\n  %2d %-14s", i+1, later)
		for _, earlier := range features[:i] {
			if pair := sim.PairOf(earlier, later); slices.Contains(sim.Pairs(), pair) {
				fmt.Fprintf(b, "%4d", s.overlaps[pair])
			} else {
				fmt.Fprintf(b, "%4s", "-")
			}
		}
	}
	fmt.Fprintln(b)
}
