package importexport

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

// Rows that come more slowly than the cluster stores them still share batches, and do not wait for the end of the input.
func TestBatchesFill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &lane{im: &importer{flags: &importFlags{}, maxRows: batchRows, maxBatch: batchBytes}, in: make(chan item, batchRows)}
		go func() {
			for i := range 100 {
				var it item
				it.Key = fmt.Append(nil, i)
				l.in <- it
				time.Sleep(time.Millisecond)
			}
		}()
		if batch, _ := l.collect(t.Context()); len(batch) != 100 {
			t.Errorf("the batch has %d of 100 rows", len(batch))
			time.Sleep(time.Second) // the goroutine ends
		}
	})
}
