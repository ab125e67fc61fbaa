package workspace_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/partition/workspace"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// sameRows is a workspace.Store that has one row under each key. It notes how many writes each segment has.
type sameRows struct {
	row    []byte
	writes []int
}

func (s *sameRows) Own([]byte) []byte { return s.row }

func (s *sameRows) Majority(q *partition.Query) (page partition.Page, _ error) {
	for _, key := range q.Keys {
		page.Rows = append(page.Rows, partition.Row{Key: key, Record: s.row})
	}
	return page, nil
}

func (s *sameRows) Stage(_, segment []byte) error {
	s.writes = append(s.writes, len(slices.Collect(partition.Writes(segment))))
	return nil
}

// Deletions are small, but their round would never end if it had to read gigabytes of old rows.
func TestASegmentReplacesFewBytes(t *testing.T) {
	store := &sameRows{row: record.Encode(record.Record{Version: record.Version{Time: 1}, Kind: record.Value, Payload: make([]byte, 4<<20), Ledger: &record.Ledger{}})}
	cfg := workspace.Config{Rule: rule, Partitions: []workspace.Partition{{Store: store, HeadKey: headKey}}, Version: record.Version{Time: 2}, MaxBytes: 1 << 20}
	_, _, err := workspace.Run(cfg, func() uint64 { return 1 }, func(w *workspace.Workspace) (caspaxos.Verdict, []byte) {
		for i := range 10 {
			w.Apply(&caspaxos.Change{Key: fmt.Append(nil, i), Verb: caspaxos.Delete})
		}
		return caspaxos.Applied, nil
	})
	if want := []int{4, 4, 2}; err != nil || !slices.Equal(store.writes, want) {
		t.Errorf("the segments have %v writes, %v; want %v", store.writes, err, want)
	}
}
