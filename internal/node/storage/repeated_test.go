package storage

import (
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// loggedIfNew returns a write as hints and links bring them: it is compared with the stored record, and gets a row if it wins.
func loggedIfNew(key string, version uint64) Write {
	w := write(key, value(version, "v"))
	w.Decoded, _ = record.Decode(w.Record) // value has encoded it
	w.Bulk, w.IfNew, w.Rows = true, true, []changelog.Row{changelog.NewRow(w.Vnode, w.Key, w.Decoded, nil)}
	return w
}

func TestWritesSeeEarlierOnesOfTheirCommit(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	// The first write needs no read, so the second finds it in the batch. Later ones find the versions that were noted since.
	put(t, s, loggedIfNew("a", 50), loggedIfNew("a", 40), loggedIfNew("b", 20), loggedIfNew("b", 10), loggedIfNew("a", 70), loggedIfNew("a", 60))
	rows, _, err := s.Logs.Of(1).Read(RowQuery{Vnodes: []uint32{7}, Until: hlc.Max, LimitBytes: 1 << 20})
	noError(t, err)
	got := ""
	for _, r := range rows {
		got += fmt.Sprintf("%s@%d ", r.Key, uint64(r.Time))
	}
	if want := "b@20 a@50 a@70 "; got != want {
		t.Errorf("the log has %q, want %q", got, want)
	}
}

// BenchmarkRepeatedKeys shows that a record costs about as much in a large commit as in a small one.
func BenchmarkRepeatedKeys(b *testing.B) {
	for _, n := range []int{256, 16384} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			s := open(b, vfs.NewMem())
			defer closeStore(b, s)
			writes := make([]Write, n)
			for round := 0; b.Loop(); round++ {
				for i := range writes {
					writes[i] = loggedIfNew(fmt.Sprint(round, "/", i%(n/4)), uint64(1+i))
				}
				put(b, s, writes...)
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*n), "ns/record")
		})
	}
}
