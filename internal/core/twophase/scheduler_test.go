package twophase_test

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/twophase"
)

// waitingOn returns a program with a partition for each letter.
func waitingOn(letters string) *twophase.Program {
	p := &twophase.Program{}
	for _, letter := range letters {
		p.Heads = append(p.Heads, []byte{byte(letter)})
	}
	return p
}

func lettersOf(b *twophase.Batch) string {
	if b == nil {
		return ""
	}
	var all []string
	for _, p := range b.Programs {
		all = append(all, string(slices.Concat(p.Heads...)))
	}
	return strings.Join(all, " ")
}

func TestProgramsThatShareAPartitionShareABatch(t *testing.T) {
	var s twophase.Scheduler
	for _, letters := range []string{"ab", "xy", "bc", "cd"} {
		s.Add(waitingOn(letters))
	}
	for _, want := range []string{"ab bc cd", "xy", ""} {
		if got := lettersOf(s.Next()); got != want {
			t.Errorf("the next batch is %q, want %q", got, want)
		}
	}
}

func TestAWaitingProgramIsNotOvertaken(t *testing.T) {
	var s twophase.Scheduler
	s.Add(waitingOn("ab"))
	first := s.Next()
	s.Add(waitingOn("bc"))
	s.Add(waitingOn("cd"))
	s.Add(waitingOn("xy"))
	if got := lettersOf(s.Next()); got != "xy" {
		t.Errorf("beside the first batch runs %q, want xy", got)
	}
	s.End(first)
	if got := lettersOf(s.Next()); got != "bc cd" {
		t.Errorf("after the first batch runs %q, want bc cd", got)
	}
}

func TestNoPartitionIsInTwoBatchesAndEveryProgramRunsOnce(t *testing.T) {
	for seed := range uint64(50) {
		random := rand.New(rand.NewPCG(seed, 0))
		var s twophase.Scheduler
		var running []*twophase.Batch
		runs := map[*twophase.Program]int{}
		for step := 0; step < 200 || len(running) > 0; step++ {
			mayBegin := true
			if step < 200 && (len(running) == 0 || random.IntN(3) > 0) {
				p := waitingOn(string(rune('a'+random.IntN(4))) + string(rune('e'+random.IntN(4))))
				p.IsLarge = random.IntN(10) == 0
				runs[p], mayBegin = 0, s.Add(p)
			} else {
				i := random.IntN(len(running))
				s.End(running[i])
				running = slices.Delete(running, i, i+1)
			}
			for b := s.Next(); b != nil; b = s.Next() {
				if !mayBegin {
					t.Fatalf("seed %d: batch %s begins, although Add has ruled that out", seed, lettersOf(b))
				}
				for _, p := range b.Programs {
					runs[p]++
					if p.IsLarge && len(b.Programs) > 1 {
						t.Fatalf("seed %d: a large program shares batch %s", seed, lettersOf(b))
					}
				}
				running = append(running, b)
			}
			var taken []byte
			for _, b := range running {
				taken = append(taken, slices.Concat(b.Heads...)...)
			}
			slices.Sort(taken)
			if len(slices.Compact(slices.Clone(taken))) != len(taken) {
				t.Fatalf("seed %d: the running batches have the partitions %s", seed, taken)
			}
		}
		for p, n := range runs {
			if n != 1 {
				t.Fatalf("seed %d: program %s has run %d times", seed, p.Heads, n)
			}
		}
	}
}
