package sim

import (
	"bytes"
	"log/slog"
)

// errorLog adds the errors that processes log to the history.
type errorLog struct{ h *History }

func newErrorLog(h *History) *slog.Logger {
	return slog.New(slog.NewTextHandler(errorLog{h}, &slog.HandlerOptions{Level: slog.LevelError}))
}

// Write gets one line at a time.
func (l errorLog) Write(line []byte) (int, error) {
	l.h.Note("logged: %s", bytes.TrimSpace(line))
	return len(line), nil
}
