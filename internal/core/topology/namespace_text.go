package topology

import (
	"fmt"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/parse"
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
	for _, k := range namespaceSettings {
		if k.phrase != nil && k.phrase(ns) != k.phrase(old) {
			phrases = append(phrases, k.phrase(ns))
		}
	}
	return phrases
}

// SettingLines returns labels and texts in turn, which describe the settings of a namespace for people.
func (ns *Namespace) SettingLines() (lines []string) {
	for _, k := range namespaceSettings {
		if k.line == nil {
			continue
		}
		if label, text := k.line(ns); text != "" {
			lines = append(lines, label, text)
		}
	}
	return lines
}

// SettingsDoc returns names and values in turn, which describe the settings of a namespace in JSON.
func (ns *Namespace) SettingsDoc() (doc []any) {
	for _, k := range namespaceSettings {
		doc = append(doc, k.doc(ns)...)
	}
	return doc
}

// TTLText writes the default time to live for people.
func (ns *Namespace) TTLText() string { return either(ns.TTL == 0, "none", parse.DurationText(ns.TTL)) }

func either(condition bool, yes, no string) string {
	if condition {
		return yes
	}
	return no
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
