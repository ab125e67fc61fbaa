package feed

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// The write of a large program stands at its lock, before its own version. The queue is full, so only a search can bring its expiry back.
func TestASearchFindsAWriteThatWasPlacedBeforeItsVersion(t *testing.T) {
	w := &watch{Service: &Service{cfg: Config{ExpiryBytes: 1 << 20}}, until: hlc.Max}
	full := deadline{millis: 50}
	w.expiries = &expiries{queue: newExpiryQueue(deadline{}, w.expiryRoom), complete: full}
	w.expiries.queue.limit = full
	write := changeOfK(10, 20, 100)
	w.track(write)

	s := w.newSearch(nil)
	var stored []*replicav1.Row
	for key, version := range map[string]record.Version{"k": write.version, "later": {Time: hlc.At(30)}} {
		trace := changelog.NewTrace(0, []byte(key), record.Record{Kind: record.Value, Version: version, ExpiresAt: 100})
		stored = append(stored, &replicav1.Row{Key: trace.Key, Time: uint64(trace.Time), Content: trace.AppendContent(nil)})
	}
	if err := s.addFound(&topology.Namespace{}, 0, stored); err != nil {
		t.Fatal(err)
	}
	if e := s.found.byKey["k"]; e == nil || e.votes != 0 || len(s.found.heap) != 1 {
		t.Errorf("the search has %d expiries, and for k %+v: want only that one, without a vote", len(s.found.heap), e)
	}
}
