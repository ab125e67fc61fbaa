package request_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/node/coordinator/request"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// The files in testdata are schedules: what happens, and after each arrow what follows from that. go test -rewrite replaces the
// second half.
func TestSchedules(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			next := map[string]func(*testing.T, *datadriven.TestData) func(string) string{"gather": gather, "write": write}[d.Cmd](t, d)
			var out strings.Builder
			for line := range strings.Lines(d.Input) {
				line = strings.TrimSpace(line)
				fmt.Fprintf(&out, "%-26s -> %s\n", line, next(line))
			}
			return out.String()
		})
	})
}

// gather reads lines such as "5ms n1 replied, n2 failed".
func gather(t *testing.T, d *datadriven.TestData) func(string) string {
	g := &request.Gathering{All: d.HasArg("all")}
	d.ScanArgs(t, "of", &g.Candidates)
	d.ScanArgs(t, "want", &g.Want)
	for name, to := range map[string]*time.Duration{"late": &g.Late, "slow": &g.Slow} {
		var text string
		if d.MaybeScanArgs(t, name, &text) {
			*to, _ = time.ParseDuration(text)
		}
	}
	g.Spare = func() bool { return !d.HasArg("thrifty") }
	asked, replied, failed := 0, 0, 0
	return func(line string) string {
		when, _, _ := strings.Cut(line, " ")
		at, err := time.ParseDuration(when)
		if err != nil {
			t.Fatal(err)
		}
		replied += strings.Count(line, "replied")
		failed += strings.Count(line, "failed")
		s := g.Next(at, replied, failed)
		var does []string
		for range s.Ask {
			asked++
			does = append(does, fmt.Sprint("ask n", asked))
		}
		if s.Hedge {
			does = append(does, "since one is late")
		}
		switch {
		case s.State == request.Enough:
			does = append(does, "enough")
		case s.State == request.TooFew:
			does = append(does, "too few")
		case s.Wake != 0:
			does = append(does, fmt.Sprint("wait until ", s.Wake))
		default:
			does = append(does, "wait")
		}
		return strings.Join(does, ", ")
	}
}

// write reads lines such as "n1 has it" and "n2 refuses: epoch 7".
func write(t *testing.T, d *datadriven.TestData) func(string) string {
	w := &request.Write{Ballot: d.HasArg("ballot")}
	var n, need int
	d.ScanArgs(t, "n", &n)
	d.ScanArgs(t, "need", &need)
	w.Goals, w.Waiting = quorum.Goals{{N: n, Need: need}}, n
	for i := range n {
		w.Slots = append(w.Slots, quorum.Slot{Read: uint64(i + 1), Write: [2]uint64{uint64(i + 1)}})
	}
	var moves uint64
	if d.MaybeScanArgs(t, "moves", &moves) { // the first slot, to this node
		w.Slots[0].Write[1] = moves
		w.Waiting++
	}
	w.Begin()
	return func(line string) string {
		name, what, _ := strings.Cut(line, " ")
		node, err := strconv.ParseUint(strings.TrimPrefix(name, "n"), 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		w.Waiting--
		var epoch uint64
		switch {
		case what == "has it":
			w.Ack(node)
		case what == "has promised":
			w.Fail(node, kverror.Errorf(codes.FailedPrecondition, kverror.ReasonBelowPromise, "promised"))
		case what == "is down":
			w.Fail(node, kverror.Errorf(codes.Unavailable, kverror.ReasonNotSent, "down"))
		case what == "is silent":
			w.Fail(node, kverror.Errorf(codes.Unavailable, kverror.ReasonLinkBroken, "silent"))
		default:
			if _, err := fmt.Sscanf(what, "has epoch %d", &epoch); err != nil {
				t.Fatalf("%s: %v", line, err)
			}
			e := kverror.Errorf(codes.FailedPrecondition, kverror.ReasonStaleEpoch, "newer")
			e.Epoch = epoch
			w.Fail(node, e)
		}
		return w.Verdict().String()
	}
}
