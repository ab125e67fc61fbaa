package sim

import (
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
)

// The coordinator's TestReadsMeetTheRefusedChange shows how a read finds an earlier attempt.
func TestAttemptsOfAChangedExpiry(t *testing.T) {
	const ms, ttl, slack = time.Millisecond, 5 * time.Second, 100 * time.Millisecond
	began := time.UnixMilli(1_000_000)
	version := func(changed time.Duration) client.Version {
		return client.Version{Timestamp: 1 << 16, Incarnation: 1, Changed: uint64(began.Add(changed).UnixMilli())}
	}
	for name, test := range map[string]struct {
		read, changed, expires time.Duration // after the change began, which takes a second
		wrong                  bool
	}{
		"the acknowledged one":              {0, 500 * ms, ttl + 500*ms, false},
		"an earlier one":                    {0, 200 * ms, ttl + 200*ms, false},
		"an earlier one, after the receipt": {1001 * ms, 200 * ms, ttl + 200*ms, true},
		"an earlier one, wrong expiry":      {0, 200 * ms, ttl + 500*ms, true},
		"before the change began":           {0, -2 * slack, ttl - 2*slack, true},
		"after the acknowledged one":        {0, 501 * ms, ttl + 501*ms, true},
	} {
		h, place := NewHistory(), Place{Namespace: "default", Key: "k"}
		c := NewChecker(h, slack)
		c.mu.byValue["v"] = &Op{Kind: OpPut, Place: place, Value: "v", Outcome: OK}
		c.register(place).writes = []*Op{{Kind: OpExpire, Place: place, TTL: ttl, Invoked: began, Returned: began.Add(time.Second), Outcome: OK, seen: version(500 * ms)}}
		c.found(&Op{Kind: OpGet, Place: place, Invoked: began.Add(test.read)}, true, version(test.changed), "v", began.Add(test.expires))
		if got := h.Violations(); (len(got) > 0) != test.wrong {
			t.Errorf("%s: violations are %v", name, got)
		}
	}
}
