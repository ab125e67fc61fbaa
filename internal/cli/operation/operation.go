// Package operation shows operations, and follows them until they end. Commands that start one use it; the commands
// that list and steer them are in package ring.
package operation

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// WaitWords describe the flag of commands that start an operation.
const WaitWords = "show the progress until the end"

// List returns the operation with a number, or all if it is 0.
func List(ctx context.Context, cluster *connect.Connection, id uint64) ([]*adminv1.ObservedOperation, error) {
	resp, err := cluster.Leader().ListOperations(ctx, &adminv1.ListOperationsRequest{Id: id})
	return append(resp.GetOperations(), resp.GetBackups()...), err
}

func ByID(ctx context.Context, cluster *connect.Connection, id uint64) (*adminv1.ObservedOperation, error) {
	all, err := List(ctx, cluster, id)
	if err != nil {
		return nil, err
	}
	return all[0], nil
}

// FollowEvery is the time between two looks at something whose progress is shown.
const FollowEvery = 500 * time.Millisecond

// Print prints an operation that was started or steered. With wait it shows the progress first, until
// the operation ends.
func Print(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, op *topologyv1.Operation, wait bool) error {
	if wait {
		return Follow(ctx, term, cluster, op.GetId())
	}
	t, err := cluster.Topology(ctx)
	if err != nil {
		return err
	}
	d := view.NewOperationDoc(t, &adminv1.ObservedOperation{Operation: op})
	return term.Print(d, func(w io.Writer) {
		size := fmt.Sprintf("%d %s", d.Moves, d.Steps())
		if view.CountsBytes(d.Kind) {
			size = d.Share()
		}
		fmt.Fprintf(w, "operation %d, %s: %s; %s\n", d.ID, d.Title, d.State, size)
		if !clusterstate.OperationState(op.GetState()).Ended() {
			fmt.Fprintf(w, "follow it with: kvctl operation show %d --wait\n", d.ID)
		}
	})
}

// Follow shows the progress of an operation until it ends or is paused, and prints it then. Without
// an orchestrator that answers it waits, and the operation continues once there is one.
func Follow(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, id uint64) error {
	speed := rateEstimator{}
	var o *adminv1.ObservedOperation
	state := func() clusterstate.OperationState { return clusterstate.OperationState(o.GetOperation().GetState()) }
	err := term.Follow(ctx, FollowEvery, time.Time{}, func() (progress string, err error) {
		if o, err = ByID(ctx, cluster, id); err != nil {
			return WaitingForOrchestrators(ctx, err)
		}
		if state().Ended() || state() == clusterstate.Paused {
			return "", nil
		}
		speed.note(copiedBytes(o), view.MovesDone(o.GetOperation()), time.Now())
		return progressText(o, &speed), nil
	})
	if err != nil {
		if ctx.Err() != nil {
			err = fmt.Errorf("the operation continues: %w", err)
		}
		return err
	}
	t, err := cluster.Topology(ctx)
	if err != nil {
		return err
	}
	d := view.NewOperationDoc(t, o)
	if err := term.Print(d, func(w io.Writer) {
		copied := ""
		if !view.ChangesNamespace(d.Kind) && !view.CountsBytes(d.Kind) {
			copied = fmt.Sprintf(", %s copied", display.SizeText(d.MovedBytes))
		}
		fmt.Fprintf(w, "operation %d, %s: %s after %s; %s%s\n", d.ID, d.Title, d.State, display.MillisText(d.TookMs), d.Progress(), copied)
		if d.Failure != "" {
			fmt.Fprintln(w, d.Failure)
		}
	}); err != nil {
		return err
	}
	if state() == clusterstate.Aborted {
		return terminal.ExitCodeError(terminal.ExitError)
	}
	return nil
}

// WaitingForOrchestrators turns the error of orchestrators that do not answer into a line of progress.
func WaitingForOrchestrators(ctx context.Context, err error) (progress string, _ error) {
	if terminal.ExitCode(err) != terminal.ExitUnavailable || ctx.Err() != nil {
		return "", err
	}
	return "waiting for the orchestrators: " + kverror.AsError(err).Message, nil
}

// rateEstimator is how fast an operation makes progress, measured over the last paceWindow.
type rateEstimator struct {
	seen []copiedAt
	// changed is when something was last seen to change.
	changed time.Time
}

type copiedAt struct {
	bytes uint64
	done  int
	at    time.Time
}

const (
	paceWindow = 10 * time.Second
	// stillAfter is how long an operation must make no progress until what it waits for is shown: between two
	// steps it always waits for something.
	stillAfter = 3 * time.Second
)

// note records the progress of an operation at a moment.
func (p *rateEstimator) note(bytes uint64, done int, now time.Time) {
	last := copiedAt{at: now}
	if n := len(p.seen); n > 0 {
		last = p.seen[n-1]
	}
	if len(p.seen) == 0 || last.bytes != bytes || last.done != done {
		p.changed = now
	}
	if last.bytes > bytes {
		p.seen = nil // moves were taken back
	}
	p.seen = append(p.seen, copiedAt{bytes, done, now})
	for len(p.seen) > 2 && now.Sub(p.seen[1].at) >= paceWindow {
		p.seen = p.seen[1:]
	}
}

// bytesPerSecond is 0 while it is not known.
func (p *rateEstimator) bytesPerSecond() float64 {
	first, last := p.seen[0], p.seen[len(p.seen)-1]
	if span := last.at.Sub(first.at); span > 0 {
		return float64(last.bytes-first.bytes) / span.Seconds()
	}
	return 0
}

func (p *rateEstimator) still() bool { return p.seen[len(p.seen)-1].at.Sub(p.changed) >= stillAfter }

// copiedBytes is how much an operation has copied, including the moves in progress.
func copiedBytes(o *adminv1.ObservedOperation) uint64 {
	bytes := o.GetOperation().GetMovedBytes()
	for _, p := range o.GetMoving() {
		bytes += p.GetBytes()
	}
	return bytes
}

// progressText is the progress of an operation, on one line.
func progressText(o *adminv1.ObservedOperation, speed *rateEstimator) string {
	op := o.GetOperation()
	done, all, bytes := view.MovesDone(op), len(op.GetMoves()), copiedBytes(o)
	waits, filling := "", true // the reason of a move that is held up says most
	for _, p := range o.GetMoving() {
		if w := p.GetWaitsFor(); w != "" && filling {
			waits, filling = w, p.GetFilling()
		}
	}
	share := 1.0
	if all > 0 {
		share = float64(done) / float64(all)
	}
	if view.CountsBytes(op.GetKind()) {
		if waits != "" {
			waits = "  waits: " + waits
		}
		return fmt.Sprintf("operation %d  %s  %s%s", op.GetId(), op.GetTitle(), view.NewOperationDoc(nil, o).Share(), waits)
	}
	text := fmt.Sprintf("operation %d  %s  %d of %d moves  %s", op.GetId(), terminal.BarOf(share, terminal.BarWidth), done, all, display.SizeText(bytes))
	if view.ChangesNamespace(op.GetKind()) {
		text = fmt.Sprintf("operation %d  %s  %s", op.GetId(), op.GetTitle(), display.SizeText(bytes))
	}
	if speed.still() && waits != "" {
		return text + "  waits: " + waits
	}
	if rate := speed.bytesPerSecond(); rate > 0 {
		text += fmt.Sprintf("  %s/s", display.SizeText(uint64(rate)))
	}
	if elapsed := time.Since(time.UnixMilli(int64(op.GetStartedMs()))); done > 0 && done < all && elapsed > 0 {
		text += fmt.Sprintf("  about %s left", display.DurationText((elapsed * time.Duration(all-done) / time.Duration(done)).Round(time.Second)))
	}
	return text
}
