package feed

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// changeOfK returns a change of the key k. All times are in milliseconds.
func changeOfK(at, version, expiresAt int64) *change {
	return &change{Change: &kvv1.Change{Key: []byte("k")}, at: hlc.At(at), version: record.Version{Time: hlc.At(version)}, expiresAt: expiresAt}
}

func repeated(c *change) *change {
	late := *c
	late.Change = &kvv1.Change{Key: c.Key, Late: true}
	return &late
}

func TestARepeatedWriteChangesNoFate(t *testing.T) {
	put, prolonged, overwritten := changeOfK(10, 10, 100), changeOfK(20, 10, 200), changeOfK(30, 30, 0)
	for name, c := range map[string]struct {
		changes     []*change
		expiresAt   int64
		isCancelled bool
	}{
		"alone":                          {[]*change{put, repeated(put)}, 100, false},
		"after its successor":            {[]*change{put, overwritten, repeated(put)}, 100, true},
		"only after its successor":       {[]*change{overwritten, repeated(put)}, 100, true},
		"its expiry was changed":         {[]*change{put, prolonged, repeated(put)}, 100, true},
		"the changed expiry":             {[]*change{put, prolonged, repeated(put)}, 200, false},
		"the expiry was changed back":    {[]*change{put, prolonged, changeOfK(25, 10, 100)}, 100, false},
		"the change of the expiry, late": {[]*change{put, repeated(prolonged)}, 200, false},
	} {
		fate := expiryFate{of: &expiry{deadline: deadline{c.expiresAt, "k"}, version: put.version}}
		for _, one := range c.changes {
			fate.see(one)
		}
		if fate.isCancelled() != c.isCancelled || !fate.shown {
			t.Errorf("%s: %+v", name, fate)
		}
	}
}

func TestARepeatedWriteLeavesAChangedExpiryInTheQueue(t *testing.T) {
	q, put := newExpiryQueue(deadline{}, func() int { return 1 << 20 }), changeOfK(10, 10, 100)
	for _, c := range []*change{put, changeOfK(20, 10, 200), repeated(put)} {
		q.apply(c, false)
	}
	for _, millis := range []int64{100, 200} {
		if e := q.takeBefore(noDeadline); e == nil || e.millis != millis || !e.doubtful {
			t.Errorf("got %+v, want a doubtful expiry at %d", e, millis)
		}
	}
}
