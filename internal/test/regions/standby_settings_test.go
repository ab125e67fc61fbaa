package regions

import (
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// With the settings from the time of standby add, the new primary would expire and evict what the old one has kept.
func TestAStandbyFollowsTheSettingsOfItsPrimary(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		eu.do("namespace create shop --redis --ttl 1h --max-bytes 1GiB --when-full evict")
		eu.do("standby add us -n shop", "follows")
		us.do("namespace set shop --max-rate-per-node 5000")
		us.refuses("namespace set shop --ttl 1m", "change them in cluster eu")

		eu.do("namespace set shop --ttl 2h")
		us.eventually("namespace show shop -o json", `"ttl_ms": 7200000`)
		eu.do("put during 1 -n shop") // the copier continues
		us.eventually("scan -n shop", "during")

		eu.do("namespace set shop --ttl 0 --max-bytes 2GiB --when-full refuse --audit writes")
		eu.do("standby switch -n shop", "is the primary in us")
		got := us.topology().Namespace("shop")
		if got.TTL != 0 || got.Audit != topology.AuditWrites || got.Limits != (topology.Limits{MaxBytes: 2 << 30, MaxRatePerNode: 5000}) {
			t.Errorf("the new primary has the TTL %s, the audit mode %s and the limits %+v", got.TTL, got.Audit, got.Limits)
		}

		us.do("namespace set shop --ttl 3h")
		eu.eventually("namespace show shop -o json", `"ttl_ms": 10800000`)
		if ttl := us.topology().Namespace("shop").TTL; ttl != 3*time.Hour {
			t.Errorf("the primary has the TTL %s of its standby", ttl)
		}
	})
}

// The standby learns of the limit before it has the writes that were accepted without it.
func TestALowerLimitDoesNotStopAStandby(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		eu.do("namespace create shop --redis")
		eu.do("put first " + strings.Repeat("v", 2000) + " -n shop")
		eu.do("standby add us -n shop", "follows")
		eu.do("put second 2 -n shop")
		eu.do("namespace set shop --max-bytes 1KiB")
		us.eventually("scan -n shop", "second")
		if limit := us.topology().Namespace("shop").Limits.MaxBytes; limit != 1<<10 {
			t.Errorf("the standby has the limit %d", limit)
		}
	})
}
