package topocache

import (
	"log/slog"
	"strings"
	"testing"
	"time"
)

// The log says once since when the orchestrators are silent, and once that they are back.
func TestLostContactIsLogged(t *testing.T) {
	var log strings.Builder
	logger := slog.New(slog.NewTextHandler(&log, nil))
	var c contact
	began := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	c.lastMessage.Store(began.UnixNano())
	for s := range 30 {
		now := began.Add(time.Duration(s) * time.Second)
		if s >= 20 {
			c.lastMessage.Store(now.UnixNano())
		}
		c.LogChanges(now, logger)
	}
	if got := log.String(); strings.Count(got, "\n") != 2 || strings.Count(got, "since=2026-01-02T03:04:05Z") != 1 || !strings.Contains(got, "reached again") {
		t.Errorf("the log says %s", got)
	}
}
