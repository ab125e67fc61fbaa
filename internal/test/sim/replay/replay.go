// Package replay runs a test in a process whose synctest bubble is scheduled by a seed, so that each run is the same. That takes the runtime
// of the command overlay, which the product never has. With stock Go the test runs as usual, and yields no digest.
package replay

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"testing/cryptotest"
	"time"
)

const (
	envSeed = "KVASIR_REPLAY"
	// envTwice asks for two runs of each seed, which have to agree.
	envTwice = "KVASIR_REPLAY_TWICE"
)

// Command returns the command that runs a test of this program with a seed. When ctx ends, the process shows its goroutines.
func Command(ctx context.Context, test string, seed uint64, env ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, os.Args[0], "-test.run=^"+strings.ReplaceAll(regexp.QuoteMeta(test), "/", "$/^")+"$", "-test.timeout=0")
	if dir := flag.Lookup("test.gocoverdir").Value.String(); dir != "" { // this process adds up the counters that it finds there
		cmd.Args = append(cmd.Args, "-test.gocoverdir="+dir)
	}
	cmd.Env = append(append(os.Environ(), fmt.Sprint(envSeed, "=", seed), "GOMAXPROCS=1"), env...)
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(syscall.SIGQUIT) }, 10*time.Second
	return cmd
}

// Inside reports whether Command has started this process.
func Inside() bool { return os.Getenv(envSeed) != "" }

// Possible reports whether this program has the runtime of the simulation.
func Possible() bool { return strings.HasSuffix(runtime.Version(), " replay") }

// Active reports whether the bubble of this process is scheduled by a seed. Only then does virtual time pass while a goroutine waits for a
// mutex, which it must if the holder waits for a disk.
func Active() bool { return Inside() && Possible() }

// Run runs a test in a process in which Active holds. With stock Go it skips the test. make test-simulated runs those named TestReplayed….
func Run(t *testing.T, test func(*testing.T)) {
	if !Possible() {
		t.Skip("needs the runtime of the simulation: make test-simulated")
	}
	IfPossible(t, test)
}

// IfPossible is Run for a test that works with stock Go, too. It has to be the last thing that its test does.
func IfPossible(t *testing.T, test func(*testing.T)) {
	switch {
	case !Possible():
		test(t)
	case Inside():
		seed, _ := strconv.ParseUint(os.Getenv(envSeed), 10, 64) // Command has written it
		Isolate(t, seed)
		test(t)
	default:
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Minute)
		defer cancel()
		if out, err := Command(ctx, t.Name(), 1).CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
	}
}

// Isolate keeps chance away that the runtime does not control. The test must not be parallel.
//
// The names of temporary files come from the seed. If another run with that seed has left one, the next try would shift all random numbers.
func Isolate(t *testing.T, seed uint64) {
	cryptotest.SetGlobalRandom(t, seed)
	t.Setenv("TMPDIR", t.TempDir())
}

var digestLine = regexp.MustCompile(`(?m)^replay: (0x.* switches)$`)

// Digest finds the hash of all goroutine switches in the output of a Command. It returns "" if there is none.
func Digest(output []byte) string {
	if m := digestLine.FindSubmatch(output); m != nil {
		return string(m[1])
	}
	return ""
}

// Verify repeats a run if make sim-replay asks for that, and compares the digests. The second run collects garbage at other times, and so
// has other addresses.
func Verify(t *testing.T, run, digest string, again func(env ...string) (digest string)) {
	t.Helper()
	if os.Getenv(envTwice) == "" {
		return
	}
	if digest == "" {
		t.Errorf("%s cannot be replayed: it has crashed, or the overlay does not fit this Go", run)
	} else if second := again("GOGC=170"); second != digest {
		t.Errorf("%s does not replay: %s, then %s", run, digest, second)
	} else {
		t.Logf("%s replays: %s", run, digest)
	}
}
