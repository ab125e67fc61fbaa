package storage

import (
	"math"
	"time"
)

const (
	// tightHeadroom is the part of a memtable below which writers have nearly stopped.
	tightHeadroom = 0.25
	// rateCut is what remains of the rate each time that happens.
	rateCut = 0.7
	// leastRate is the lowest rate, in memtables a second. What has held compactions up may have had nothing to do with writes.
	leastRate = 0.125
	// busyDoubling is the time in which the rate doubles while a compaction runs, and idleDoubling the same while none does.
	busyDoubling = time.Minute
	idleDoubling = 4 * time.Second
	// meanWindow is the time constant of the mean rate of writes.
	meanWindow = 5 * time.Second
)

// sustainedRate finds the rate of writes that compactions can keep up with, as TCP finds that of a network: the rate is cut whenever the
// headroom runs out, and grows in between. So nothing has to be known about the disk. Until the first cut there is no limit.
type sustainedRate struct {
	memTableBytes float64
	// limit is the bytes per second at a headroom of one memtable, or 0 for no limit. mean is what was written lately.
	limit, mean       float64
	tight, compacting bool
	at                time.Time
}

func (r *sustainedRate) advance(now time.Time) {
	elapsed, doubling := max(now.Sub(r.at), 0), idleDoubling
	if r.compacting {
		doubling = busyDoubling
	}
	r.at = now
	r.mean *= math.Exp(-elapsed.Seconds() / meanWindow.Seconds())
	const noLimit = 1 << 40
	if r.limit *= math.Exp2(min(elapsed.Seconds()/doubling.Seconds(), 40)); r.limit > noLimit {
		r.limit = 0
	}
}

func (r *sustainedRate) observe(now time.Time, memTableBytes float64, compacting bool) {
	r.advance(now)
	r.memTableBytes, r.compacting = memTableBytes, compacting
}

// admit notes a write, and returns how many bytes per second are admitted at a headroom. That follows the headroom's square root, which
// corrects an error of the limit without large swings.
func (r *sustainedRate) admit(now time.Time, bytes, headroom float64, behind bool) float64 {
	r.advance(now)
	r.mean += bytes / meanWindow.Seconds()
	tight := behind && headroom < tightHeadroom*r.memTableBytes
	if tight && !r.tight {
		r.limit = max(rateCut*r.mean, leastRate*r.memTableBytes)
	}
	if r.tight = tight; r.limit == 0 {
		return math.Inf(1)
	}
	return r.limit * math.Sqrt(max(headroom/r.memTableBytes, tightHeadroom))
}
