package watch

import (
	"testing"
	"time"
)

func TestParseMoment(t *testing.T) {
	now := time.Date(2026, 11, 20, 15, 0, 0, 0, time.FixedZone("", 3600))
	for text, want := range map[string]string{
		"now": "11-20 14:00:00", "2h": "11-20 12:00:00", "-2h": "11-20 12:00:00", "1d": "11-19 14:00:00", "+30s": "11-20 14:00:30",
		"14:05": "11-20 13:05:00", "9:05:07.123": "11-20 08:05:07.123", "2026-11-19 14:05": "11-19 13:05:00", "2026-11-19": "11-18 23:00:00",
		"2026-11-19T14:05:00Z": "11-19 14:05:00", "": "", "5": "", "25:00": "", "start": "",
	} {
		got := ""
		if m, ok := parseMoment(text, now); ok {
			got = m.at(now).UTC().Format("01-02 15:04:05.999")
		}
		if got != want {
			t.Errorf("%q is %q, want %q", text, got, want)
		}
	}
}
