package sim_test

import (
	"os"
	"runtime"
	"runtime/debug"
	"testing"
)

// TestMain lets garbage grow to four times the live memory, because simulated clusters make much of it. That saves up to
// an eighth of the processor time, and takes some 400 MB for each seed. It also uses one processor for each cluster: in
// virtual time few goroutines can run at once, and waking another processor costs a fifth more.
func TestMain(m *testing.M) {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(400)
	}
	if os.Getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS(1)
	}
	os.Exit(m.Run())
}
