package sim

import (
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
)

func TestAttemptsOfAChangedExpiry(t *testing.T) {
	const ttl, slack = 5 * time.Second, 100 * time.Millisecond
	began := time.UnixMilli(1_000_000)
	version := func(changed time.Duration) client.Version {
		return client.Version{Timestamp: 1 << 16, Incarnation: 1, Changed: uint64(began.Add(changed).UnixMilli())}
	}
	for name, test := range map[string]struct {
		changed, expires time.Duration // after the change began
		wrong            bool
	}{
		"the acknowledged one":         {500 * time.Millisecond, ttl + 500*time.Millisecond, false},
		"an earlier one":               {200 * time.Millisecond, ttl + 200*time.Millisecond, false},
		"an earlier one, wrong expiry": {200 * time.Millisecond, ttl + 500*time.Millisecond, true},
		"before the change began":      {-2 * slack, ttl - 2*slack, true},
		"after the acknowledged one":   {501 * time.Millisecond, ttl + 501*time.Millisecond, true},
	} {
		h, place := NewHistory(), Place{Namespace: "default", Key: "k"}
		c := NewChecker(h, slack)
		c.mu.byValue["v"] = &Op{Kind: OpPut, Place: place, Value: "v", Outcome: OK}
		c.register(place).writes = []*Op{{Kind: OpExpire, Place: place, TTL: ttl, Invoked: began, Outcome: OK, seen: version(500 * time.Millisecond)}}
		c.found(&Op{Kind: OpGet, Place: place, Invoked: began}, true, version(test.changed), "v", began.Add(test.expires))
		if got := h.Violations(); (len(got) > 0) != test.wrong {
			t.Errorf("%s: violations are %v", name, got)
		}
	}
}
