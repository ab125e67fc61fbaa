package process

import (
	"math"
	"time"

	"golang.org/x/sys/unix"
)

// The Go runtime distributes work over all its processors. A server that often has a little work, such as
// forwarding small messages, then spends most of its time waking threads: on two cores, a read took half as much
// CPU and half as long with one processor as with four. So a process only has as many processors as its work
// needs.
const (
	// busyProcessor is the share of its time that a processor works before another one is added.
	busyProcessor = 0.8
	// calmSamples is how many samples in a row must need fewer processors before their number is lowered.
	calmSamples = 10
	// leastMost is the lowest value of most, because a blocked fdatasync keeps a processor.
	leastMost = 4
	// mostWaiting is the highest number of processors that are added for calls that wait for the disk.
	mostWaiting = 32
)

// processors decides how many processors the Go runtime has.
type processors struct {
	// cores is the number of cores that the process may use, rounded up. most is the highest number of processors.
	cores, most int
	// now is the number without those of background tasks.
	now int
	// calm counts the samples in a row that needed fewer processors, and needed is the highest number that one of
	// them needed.
	calm, needed int
}

// allow sets how many cores the process may use.
func (p *processors) allow(cores float64) {
	p.cores = int(math.Ceil(cores))
	p.most = max(p.cores, leastMost)
}

// next returns the new number of processors. used is the number of cores that were used in the last sample, and
// waiting the number of calls that waited for the disk, on average. A waiting call keeps its processor for up to
// monitorSlack. Where there are always some, each has another processor, and as many are added for further calls,
// which could not begin yet. Each background task has a further processor, for no longer than it runs; the system then
// divides the cores.
func (p *processors) next(used, waiting float64, tasks int) int {
	want := min(int(max(used-float64(tasks), 0)/busyProcessor)+1, p.most) + min(int(2*waiting), mostWaiting)
	switch {
	case want > p.now:
		// A change stops the process, and waits for a garbage collection in progress. So under sudden load there is one
		// change instead of many small ones.
		p.now, p.calm, p.needed = max(want, p.cores), 0, 0
	case want == p.now:
		p.calm, p.needed = 0, 0
	default:
		p.needed = max(p.needed, want)
		if p.calm++; p.calm == calmSamples {
			p.now, p.calm, p.needed = p.needed, 0, 0
		}
	}
	return p.now + tasks
}

// cpuTime returns the CPU time that the process has used.
func cpuTime() time.Duration {
	var u unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &u); err != nil {
		return 0 // it cannot fail with these arguments
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
