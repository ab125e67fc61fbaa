package gossip

import (
	"context"
	"log/slog"
	"strings"
)

// logWriter hands the lines of the library's log to slog.
type logWriter struct{ to *slog.Logger }

// levels has the words with which the library begins its lines. Its errors are warnings here: a peer
// that does not answer, or sends what cannot be read.
var levels = map[string]slog.Level{
	"[DEBUG]": slog.LevelDebug,
	"[INFO]":  slog.LevelInfo,
	"[WARN]":  slog.LevelWarn,
	"[ERR]":   slog.LevelWarn,
	"[ERROR]": slog.LevelWarn,
}

// Write implements io.Writer. A call is one line.
func (w logWriter) Write(line []byte) (int, error) {
	msg, level := strings.TrimSpace(string(line)), slog.LevelInfo
	first, rest, _ := strings.Cut(msg, " ")
	if named, ok := levels[first]; ok {
		msg, level = rest, named
	}
	w.to.Log(context.Background(), level, strings.TrimPrefix(msg, "memberlist: "))
	return len(line), nil
}
