package backup

import (
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// maxOpen is how many times openTransactions keeps, in 32 MiB. Only a feed that is read long after it was written has more.
const maxOpen = 4 << 20

// openTransactions has the times of the changes whose transactions may have further writes to come. The feed of format 4 could
// deliver part of a transaction late, with the same time as the rest. Its segments say by which watermark they are whole.
type openTransactions struct {
	// recent are the times since the last watermark.
	recent []hlc.Timestamp
	// earlier has those before each watermark, the oldest first.
	earlier []openTimes
}

type openTimes struct {
	sorted  []hlc.Timestamp
	wholeBy hlc.Timestamp
}

func (o *openTransactions) note(c change) { o.recent = append(o.recent, c.time) }

// pass notes the end of a segment.
func (o *openTransactions) pass(watermark, wholeBy hlc.Timestamp) {
	if len(o.recent) > 0 {
		slices.Sort(o.recent)
		o.earlier, o.recent = append(o.earlier, openTimes{o.recent, wholeBy}), nil
	}
	o.earlier = slices.DeleteFunc(o.earlier, func(t openTimes) bool { return t.wholeBy <= watermark })
	kept := 0
	for i, t := range slices.Backward(o.earlier) {
		if kept += len(t.sorted); kept > maxOpen {
			o.earlier = slices.Delete(o.earlier, 0, i)
			break
		}
	}
}

// awaits reports whether a change belongs to a transaction that began to arrive before the last watermark.
func (o *openTransactions) awaits(c change) bool {
	return slices.ContainsFunc(o.earlier, func(t openTimes) bool {
		_, found := slices.BinarySearch(t.sorted, c.time)
		return found
	})
}

func (o *openTransactions) any() bool { return len(o.earlier) > 0 }
