package replica

import (
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// census returns the tallies of the partition without the keys of the query, or nil if they are not known.
func (r *rowRead) census() *replicav1.Census {
	tallies, latest, ok := r.cfg.Store.Census.Tallies(r.place, hlc.Timestamp(r.op.GetNow()).Millis(), r.query.Keys)
	if !ok {
		return nil
	}
	c := &replicav1.Census{Latest: uint64(latest)}
	for _, t := range tallies {
		c.Tallies = append(c.Tallies, &replicav1.Tally{Start: t.Start, Keys: t.Keys, Expiring: t.Expiring, ExpirySum: t.ExpirySum, Digest: t.Digest})
	}
	return c
}
