package importexport

import (
	"context"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/bulk/rows"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
)

// interrupting is an input that is interrupted while it is read.
type interrupting struct {
	interrupt func()
	read      atomic.Bool
}

func (i *interrupting) Next() (rows.Row, error) {
	i.interrupt()
	time.Sleep(10 * time.Millisecond) // for the import to end too early, if it does
	i.read.Store(true)
	return rows.Row{Record: rows.Record{Key: []byte("k"), ExpiresAt: time.Unix(1, 0)}}, nil
}

// TestFileIsReadNoLonger: a file is closed when the import has ended, so nobody reads it then.
func TestFileIsReadNoLonger(t *testing.T) {
	ctx, cancel := context.WithCancel(context.Background())
	in := &interrupting{interrupt: cancel}
	im := &importer{flags: &importFlags{}, maxRows: batchRows, progress: terminal.StartProgress(io.Discard, false, "importing", 1)}
	if err := im.run(ctx, &rowsInput{Source: in, size: 1}); err == nil || !in.read.Load() {
		t.Errorf("the import ended with %v; the read had ended: %v", err, in.read.Load())
	}
	im.progress.End()
}
