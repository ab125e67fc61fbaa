package copier

import (
	"context"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/node/pace"
)

// maxPageDelay is how long a page of the scan gives way to changes.
const maxPageDelay = 2 * time.Second

// schedulePage sets when the scan continues after a page, of which size bytes were copied. If the scan is urgent, only BytesPerSecond
// delays it.
func (c *copier) schedulePage(began time.Time, size int, urgent bool) {
	c.nextPage = began.Add(time.Duration(size) * time.Second / time.Duration(c.BytesPerSecond))
	if urgent {
		return
	}
	if rested := time.Now().Add(c.Pacer.Rest(pace.CopyPage, time.Since(began))); rested.After(c.nextPage) {
		c.nextPage = rested
	}
}

const (
	// recordBytes is how many bytes cost as much as the round of a record.
	recordBytes = 512
	// maxSpreadLag is the age from which changes are applied at full speed. They are up to half a second older than the watermark.
	maxSpreadLag = changelog.MaxLag + time.Second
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
		if sleep(ctx, c.Pacer.Rest(pace.CopyChanges, time.Since(began))) && time.Now().After(c.nextPage) {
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
