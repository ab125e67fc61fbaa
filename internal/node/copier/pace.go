package copier

import (
	"context"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
)

// pace says when a scan may continue.
type pace struct {
	next time.Time
	// written is set if the source has changed since the last page. reads is the count of the node's reads then.
	written bool
	reads   uint64
	// busyAt is when clients were last seen.
	busyAt time.Time
}

const (
	// restFactor is how many times as long as it has worked a scan rests while there are clients. What it writes is compacted
	// later, which takes longer still.
	restFactor = 11
	maxRest    = 2 * time.Second
	// fewReads during a page are no load: idle workers cause them, and so does the page itself.
	fewReads = 16
)

// note notes a page, of which size bytes were copied. Unless mayRest is set, only bytesPerSecond delays the next one.
func (p *pace) note(began time.Time, size, bytesPerSecond int, reads uint64, mayRest bool) {
	if p.written || reads-p.reads > fewReads && p.reads != 0 {
		p.busyAt = time.Now()
	}
	p.next, p.written, p.reads = began.Add(time.Duration(size)*time.Second/time.Duration(bytesPerSecond)), false, reads
	rested := time.Now().Add(min(restFactor*time.Since(began), maxRest))
	if mayRest && time.Since(p.busyAt) < maxRest && rested.After(p.next) {
		p.next = rested
	}
}

const (
	// recordBytes is how many bytes cost as much as the round of a record.
	recordBytes = 512
	// sliceRestFactor is how many times as long as a slice has taken the next one waits.
	sliceRestFactor = 3
	// maxSpreadLag is the age from which changes are applied at full speed. They are up to half a second older than the watermark.
	maxSpreadLag = changelog.ClosedTimestampLag + time.Second
)

var sliceBytes = metamorphic.Limit("copier.sliceBytes", 16<<10, 1)

// spread applies a step. The changes of half a second arrive at once, and a request that met them would wait for all of them. So while the
// scan runs, and no switch can begin, they are applied in slices, with rests and pages between those.
func (c *copier) spread(ctx context.Context, s *step) (err error) {
	for left := s.records; len(left) > 0 && err == nil; {
		n, began := len(left), time.Now()
		if lagMs := c.Clock.Now() + c.aheadMs - hlc.Timestamp(s.last).Millis(); c.scanning() && lagMs < maxSpreadLag.Milliseconds() {
			n = sliceOf(left)
		}
		if err, left = c.apply(ctx, left[:n], false), left[n:]; err != nil || len(left) == 0 {
			break
		}
		if sleep(ctx, min(sliceRestFactor*time.Since(began), maxRest/10)) && time.Now().After(c.pace.next) {
			err = c.scanPage(ctx)
		}
	}
	return err
}

// sliceOf returns how many records the first slice has.
func sliceOf(records []*copied) (n int) {
	for size := 0; n < len(records) && size < sliceBytes; n++ {
		size += sizeOf(records[n]) + recordBytes
	}
	return n
}
