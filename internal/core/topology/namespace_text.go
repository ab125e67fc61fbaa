package topology

import (
	"fmt"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
)

// Describe says for people how many replicas a namespace has, and which of its settings differ from the defaults.
func (ns *Namespace) Describe() string {
	return strings.Join(append([]string{replicasText(ns.N)}, ns.Unusual()...), ", ")
}

// Unusual returns a phrase for each setting, apart from N, that differs from its default.
func (ns *Namespace) Unusual() []string {
	usual := defaultsOf(ns.Name, ns.N)
	return ns.ChangesFrom(&usual)
}

// ChangesFrom returns a phrase for each setting, apart from N, that differs from that of another namespace.
func (ns *Namespace) ChangesFrom(old *Namespace) (phrases []string) {
	before := old.phrases()
	for i, phrase := range ns.phrases() {
		if phrase != before[i] {
			phrases = append(phrases, phrase)
		}
	}
	return phrases
}

// phrases has a phrase for each setting, always in the same order.
func (ns *Namespace) phrases() []string {
	either := func(on bool, yes, no string) string {
		if on {
			return yes
		}
		return no
	}
	return []string{
		either(ns.Conditional, "conditional", "not conditional"),
		"partition rule " + ns.Partition.String(),
		either(ns.ReadOnly, "read-only", "writable"),
		either(ns.ProposerRegion != "", "region "+ns.ProposerRegion+" proposes", "any region proposes"),
		ns.Limits.SizeText(),
		ns.Limits.RateText(),
		"writes wait for " + quorumText(ns.W, ns.N),
		"reads ask " + quorumText(ns.R, ns.N),
		"read repair " + ns.ReadRepair.String(),
		fmt.Sprintf("%.4g%% of the reads compare all replicas", 100*ns.RepairChance),
		either(ns.Hints, "hints", "no hints"),
		either(ns.TTL > 0, "records expire after "+spanText(ns.TTL), "records do not expire"),
		either(ns.Feed.On(), "a feed of "+spanText(ns.Feed.Keep)+either(ns.Feed.KeysOnly, " without values", ""), "no feed"),
		"reporting " + ns.Reporting.String(),
		[...]string{AuditOff: "no audit", AuditWrites: "writes are audited", AuditAll: "reads and writes are audited"}[min(ns.Audit, AuditAll)],
	}
}

func replicasText(n int) string {
	if n == 1 {
		return "1 replica"
	}
	return fmt.Sprint(n, " replicas")
}

func quorumText(q quorum.Spec, n int) string {
	switch spec := q.String(); {
	case q.Place() != "":
		return spec
	case q == quorum.Majority:
		return "a majority"
	case spec == "all":
		return "all replicas"
	case strings.HasSuffix(spec, "%"):
		return fmt.Sprintf("%s (%s)", replicasText(q.Need(n)), spec)
	}
	return replicasText(q.Need(n))
}

// spanText writes a duration as people type it: 7d, 90m, 1.5s.
func spanText(d time.Duration) string {
	switch day := 24 * time.Hour; {
	case d%day == 0 && d > day:
		return fmt.Sprintf("%dd", d/day)
	case d%time.Hour == 0:
		return fmt.Sprintf("%dh", d/time.Hour)
	case d%time.Minute == 0:
		return fmt.Sprintf("%dm", d/time.Minute)
	}
	return d.String()
}
