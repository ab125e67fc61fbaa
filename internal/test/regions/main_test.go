package regions

import (
	"os"
	"runtime/debug"
	"testing"
)

// TestMain collects garbage seldom, because simulated clusters make much of it.
func TestMain(m *testing.M) {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(400)
	}
	os.Exit(m.Run())
}
