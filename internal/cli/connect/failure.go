package connect

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/present/view"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

const (
	checkOutcome  = ". Look at kvctl events before you run the command again"
	longerTimeout = ": try again, or allow more time with --timeout"
)

// explain returns the error of a request that was sent to an endpoint. It names the process that did not answer. For a change
// that may have been made, it has the reason OUTCOME_UNKNOWN, so that nobody takes the failure for a refusal.
func (c *Connection) explain(ctx context.Context, e *kverror.Error, endpoint string, repeatable bool) *kverror.Error {
	unknown := func(code codes.Code, format string, args ...any) *kverror.Error {
		return kverror.Errorf(code, kverror.ReasonOutcomeUnknown, format+checkOutcome, args...).With("endpoint", endpoint)
	}
	interrupted := e.TimedOut() && errors.Is(ctx.Err(), context.Canceled)
	switch {
	case interrupted && repeatable:
		return kverror.AsError(ctx.Err()).With("endpoint", endpoint)
	case interrupted:
		return unknown(codes.Canceled, "outcome unknown: the command was interrupted before %s answered, so the change may or may not have been made", endpoint)
	case e.TimedOut() && repeatable:
		return c.timedOut(endpoint, c.Timeout)
	case e.TimedOut():
		return unknown(codes.DeadlineExceeded, "outcome unknown: %s did not answer within %s (--timeout), so the change may or may not have been made", endpoint, c.Timeout)
	case e.Reason == kverror.ReasonLinkBroken && repeatable:
		return kverror.Errorf(e.Code, e.Reason, "the connection to %s broke before it answered: %s", endpoint, e.Message).With("endpoint", endpoint)
	case e.Reason == kverror.ReasonLinkBroken:
		return unknown(e.Code, "outcome unknown: the connection to %s broke, so the change may or may not have been made", endpoint).With("cause", e.Message)
	case e.Reason == kverror.ReasonOutcomeUnknown:
		return unknown(e.Code, "%s", e.Message)
	case e.Reason == kverror.ReasonNoAnswer:
		return kverror.Errorf(e.Code, e.Reason, "%s"+longerTimeout, e.Message)
	case e.Reason == kverror.ReasonNoLeader:
		return leaderless(e)
	}
	return e
}

// timedOut returns the error of a process that has got a request, and has not answered it within a timeout.
func (c *Connection) timedOut(address string, timeout time.Duration) *kverror.Error {
	e := kverror.Errorf(codes.DeadlineExceeded, kverror.ReasonDeadline, "%s did not answer within %s", address, timeout).With("endpoint", address)
	if timeout == c.Timeout { // some commands allow less for what they can do without
		e.Message += longerTimeout
	}
	return e
}

// leaderless explains the error of orchestrators that have no leader.
func leaderless(e *kverror.Error) *kverror.Error {
	e = e.With("cause", e.Message)
	e.Message = view.NoLeader
	if addresses := e.Details[kverror.DetailUnreachable]; addresses != "" {
		e.Message += ". No orchestrator answers at " + addresses
	}
	return e
}
