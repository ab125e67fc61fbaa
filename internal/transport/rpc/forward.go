package rpc

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// ForwardShare is the share of its caller's remaining time for which a process waits for other processes. It keeps the rest for
// its reply. Otherwise the caller's deadline would pass at the same time, and the caller would not learn who was silent.
const ForwardShare = 0.9

// WithShareOfDeadline returns a context that ends after a share of the time that ctx has left. If ctx has no deadline, neither
// has the result.
func WithShareOfDeadline(ctx context.Context, share float64) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, time.Duration(share*float64(time.Until(deadline))))
}

// AskOrchestrator sends a request of ControlService to one orchestrator, on a new connection. If no answer comes, the error
// names the orchestrator, and its reason says what that means:
//
//   - OUTCOME_UNKNOWN: the request was sent, and is not repeatable.
//   - NO_ANSWER: a repeatable request was sent, and its time is over.
//   - NO_LEADER: the request was not sent, or is repeatable and lost its connection. Another orchestrator may be asked.
func (t Transport) AskOrchestrator(ctx context.Context, address, method string, request, response any, opts ...grpc.CallOption) error {
	cc, err := t.NewConn(address)
	if err != nil {
		return err
	}
	defer cc.Close()
	var sentTo peer.Peer // stays empty when the request never left
	err = cc.Invoke(ctx, method, request, response, slices.Concat(opts, []grpc.CallOption{grpc.Peer(&sentTo)})...)
	e := kverror.AsError(err)
	if e == nil || (!e.TimedOut() && e.Reason != kverror.ReasonLinkBroken) {
		return err
	}
	sent, repeatable := sentTo.Addr != nil, Repeatable(method, request)
	switch {
	case sent && !repeatable && e.TimedOut():
		return kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown,
			"outcome unknown: orchestrator %s did not answer in time, so the change may or may not have been made", address)
	case sent && !repeatable:
		return kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown,
			"outcome unknown: the connection to orchestrator %s broke, so the change may or may not have been made", address)
	case sent && e.TimedOut():
		return kverror.Errorf(codes.Unavailable, kverror.ReasonNoAnswer, "orchestrator %s did not answer in time", address)
	}
	cause := e.Message
	if e.TimedOut() {
		cause = kverror.Silence(address)
	}
	return kverror.Errorf(codes.Unavailable, kverror.ReasonNoLeader, "%s", cause).With(kverror.DetailUnreachable, address)
}
