package sim

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// report makes reports of the conditional namespace. Judge checks the values.
func (l *linear) report(rng *rand.Rand) {
	c := l.r.w.Client(client.WithTimeout(reportTimeout), client.WithPatience(0))
	defer c.Close()
	for !l.stop.Load() {
		time.Sleep(time.Duration(rng.ExpFloat64() * float64(500*time.Millisecond)))
		acknowledged := map[string]uint64{}
		l.mu.Lock()
		for i := range linearKeys {
			acknowledged[linearKey(i)] = l.mu.acknowledged[linearKey(i)]
		}
		l.mu.Unlock()
		ctx, cancel := context.WithTimeout(context.Background(), reportTimeout)
		for rec, err := range c.ReportRows(ctx, client.Report{Prefix: []byte("key")}, client.RowOptions{}, client.Namespace(linearSpace)) {
			if err != nil {
				break // no copy is in sync, or it was lost on the way
			}
			key, value, v := string(rec.Key), string(rec.Value), rec.Version
			if v.Timestamp < acknowledged[key] {
				l.r.history.violate(invariant.ExactReports, "a report shows %s with version %s, and version %d was acknowledged before", key, v, acknowledged[key])
			}
			l.told(key, linearAnswer{found: true, value: value}, &kvv1.Version{Timestamp: v.Timestamp, Incarnation: v.Incarnation})
			l.mu.Lock()
			l.mu.counts["reported"]++
			l.mu.reported[key] = append(l.mu.reported[key], value)
			l.mu.Unlock()
		}
		cancel()
	}
}
