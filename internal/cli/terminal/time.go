package terminal

import (
	"strings"
	"time"
)

// ParseTime reads a time such as 14:05, 2026-11-20, 2026-11-20 14:05:30 or 2026-11-20T13:05Z. One without a date or a zone has those of now.
func ParseTime(s string, now time.Time) (time.Time, bool) {
	for _, text := range []string{strings.Replace(s, " ", "T", 1), now.Format(time.DateOnly) + "T" + s} {
		for _, layout := range []string{time.RFC3339, "2006-01-02T15:04Z07:00", "2006-01-02T15:04:05", "2006-01-02T15:04", time.DateOnly} {
			if t, err := time.ParseInLocation(layout, text, now.Location()); err == nil && !t.IsZero() {
				return t, true
			}
		}
	}
	return time.Time{}, false
}
