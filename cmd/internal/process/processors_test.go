package process

import "testing"

// Processors come as soon as they are needed, up to the bound, and go when none of the last
// second's samples had use for them.
func TestProcessorsFollowUse(t *testing.T) {
	for _, cores := range []float64{2, 7.5} {
		p := processors{now: 8}
		p.allow(cores)
		most := max(int(cores+0.5), leastMost)
		atOnce := int(cores + 0.5) // what a rise begins with
		for i, step := range []struct {
			used    float64
			waiting float64
			tasks   int
			samples int
			want    int
		}{
			{0.1, 0, 0, calmSamples - 1, 8},
			{0.1, 0, 0, 1, 1},
			{0.6, 0, 0, 20, 1},
			{1, 0, 0, 1, max(2, atOnce)}, // all that one has
			{1, 0, 0, calmSamples, 2},
			{2, 0, 0, 1, max(3, atOnce)},
			{cores, 0, 0, calmSamples, min(int(cores/busyProcessor)+1, most)},
			{100, 0, 0, 3, most},
			{0.5, 0, 0, calmSamples - 2, most},
			{1.7, 0, 0, 1, most}, // counts for the second that it is in
			{0.5, 0, 0, 1, 3},
			{0.5, 0, 0, calmSamples, 1},
			{4.5, 0, 4, 1, 5}, // one for each task, whose work does not count
			{0.5, 0, 0, 1, 1},
			{100, 0, 4, 1, most + 4},
			{0.5, 0, 4, calmSamples, 5},
			{0.5, 0, 0, calmSamples, 1},
			{0.2, 0.4, 0, 1, 1}, // mostly the disk has no calls
			{0.2, 1, 0, 1, max(3, atOnce)},
			{0.2, 3, 0, 1, max(7, atOnce)},
			{0.2, 1000, 0, 1, 1 + mostWaiting},
			{0.2, 0, 0, calmSamples, 1},
		} {
			got := 0
			for range step.samples {
				got = p.next(step.used, step.waiting, step.tasks)
			}
			if got != step.want {
				t.Fatalf("%v cores, step %d, %v used, %v waiting: %d processors, want %d", cores, i, step.used, step.waiting, got, step.want)
			}
		}
	}
}

// A limit that is changed while the process runs bounds the processors from then on.
func TestProcessorsFollowTheLimit(t *testing.T) {
	p := processors{}
	for _, tc := range []struct {
		cores float64
		want  int
	}{{16, 16}, {5.2, 6}, {0.5, leastMost}, {32, 32}} {
		p.allow(tc.cores)
		got := 0
		for range calmSamples {
			got = p.next(100, 0, 0)
		}
		if got != tc.want {
			t.Errorf("%v cores: %d processors, want %d", tc.cores, got, tc.want)
		}
	}
}
