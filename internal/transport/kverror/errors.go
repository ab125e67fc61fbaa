// Package kverror defines the errors that processes send each other, and maps them to and from gRPC statuses. Each has a
// reason for programs and a message for people, and says whether the caller may retry.
package kverror

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// errorDomain is the domain of the ErrorInfo in a gRPC status.
const errorDomain = "kvasir"

// Error is a failure as it travels between processes.
type Error struct {
	Code codes.Code
	// Reason identifies the failure: see the Reason constants. Programs rely on it.
	Reason string
	// Message is for people. Programs read it only to recognize failures for which released versions have no
	// reason of their own.
	Message string
	// RetryAfter, when above zero, says that a retry after this time may succeed.
	RetryAfter time.Duration

	// Epoch is the epoch of the node that refused a request, with ReasonStaleEpoch and
	// ReasonNotOwner.
	Epoch uint64
	// Promise is the timestamp that a write must exceed, with ReasonBelowPromise.
	Promise uint64
	// TraceID leads to the timeline of a traced request that failed.
	TraceID uint64
	// Details holds everything else that a program may want to know: limits, names, counts. An
	// Error that was received has Epoch, Promise and TraceID in here too, as text.
	Details map[string]string

	// Present is the present record, with ReasonConditionFailed.
	Present *kvv1.PresentRecord

	// Unconnected says that no connection was made. Message is then a whole sentence that
	// begins with the address. Handshake says that TLS was the reason, and WrongPort that the address
	// is another port of a process. None of them travels.
	Unconnected, Handshake, WrongPort bool
}

// Errorf returns an Error without details.
func Errorf(code codes.Code, reason, format string, args ...any) *Error {
	return &Error{Code: code, Reason: reason, Message: fmt.Sprintf(format, args...)}
}

// With returns a copy of e with one more detail.
func (e *Error) With(name string, value any) *Error {
	c := *e
	c.Details = maps.Clone(e.Details)
	if c.Details == nil {
		c.Details = map[string]string{}
	}
	c.Details[name] = fmt.Sprint(value)
	return &c
}

// RetryIn returns a copy of the error which says that a retry after d may succeed.
func (e *Error) RetryIn(d time.Duration) *Error {
	c := *e
	c.RetryAfter = d
	return &c
}

// WordedFor returns the error for a caller who sees a topology: see topology.Topology.Reworded.
func (e *Error) WordedFor(seen *topology.Topology) *Error {
	c := *e
	c.Message = seen.Reworded(e.Reason, e.Details["namespace"], e.Message)
	return &c
}

// Error implements error.
func (e *Error) Error() string { return e.Message }

type numberDetail struct {
	name  string
	field *uint64
}

// numbers returns the fields that are sent as details, with the names that they have in all released
// versions.
func (e *Error) numbers() [3]numberDetail {
	return [...]numberDetail{{"epoch", &e.Epoch}, {"promise", &e.Promise}, {"trace_id", &e.TraceID}}
}

// wireDetails returns the details to send.
func (e *Error) wireDetails() map[string]string {
	for _, n := range e.numbers() {
		if *n.field != 0 {
			e = e.With(n.name, *n.field)
		}
	}
	return e.Details
}

// setDetails sets the details that were received, and the fields that they contain.
func (e *Error) setDetails(details map[string]string) {
	e.Details = details
	for _, n := range e.numbers() {
		*n.field, _ = strconv.ParseUint(details[n.name], 10, 64) // 0 where it is missing
	}
}

// Refused reports whether the server does not know who asks, or does not allow it.
func (e *Error) Refused() bool {
	return e.Code == codes.Unauthenticated || e.Code == codes.PermissionDenied
}

// TimedOut reports whether a call ended before its answer because its deadline passed or it was cancelled. The server has the same
// deadline as the client. If the server notices it first, the client sees a cancelled call.
func (e *Error) TimedOut() bool { return e.Code == codes.DeadlineExceeded || e.Code == codes.Canceled }

// NothingDone reports whether the request certainly had no effect, so that any request may be sent again.
func (e *Error) NothingDone() bool { return effects[e.Reason] == nothingDone }

// Decided reports whether a write was refused for good: it had no effect, and the same request never will.
func (e *Error) Decided() bool { return effects[e.Reason] == decided }

// maxStatusValue is how long a value in a gRPC status may be. Clients bound the size of a status.
const maxStatusValue = 4 << 10

// GRPCStatus returns the error as a gRPC status, with reason and details in an ErrorInfo, a RetryInfo, and a
// BadRequest for an invalid field. gRPC calls it.
func (e *Error) GRPCStatus() *status.Status {
	st := status.New(e.Code, e.Message)
	info := &errdetails.ErrorInfo{Reason: e.Reason, Domain: errorDomain, Metadata: e.wireDetails()}
	with, err := st.WithDetails(info)
	if err == nil && e.RetryAfter > 0 {
		with, err = with.WithDetails(&errdetails.RetryInfo{RetryDelay: durationpb.New(e.RetryAfter)})
	}
	if field := e.Details["field"]; err == nil && e.Code == codes.InvalidArgument && field != "" {
		with, err = with.WithDetails(&errdetails.BadRequest{FieldViolations: []*errdetails.BadRequest_FieldViolation{
			{Field: field, Description: e.Message},
		}})
	}
	if p := e.Present; err == nil && p != nil {
		if len(p.GetValue()) > maxStatusValue {
			p = &kvv1.PresentRecord{Found: true, ValueOmitted: true, Timestamp: p.GetTimestamp(), Incarnation: p.GetIncarnation(), ExpiresAtMs: p.GetExpiresAtMs()}
		}
		with, err = with.WithDetails(p)
	}
	if err != nil {
		return st // only an OK status refuses details
	}
	return with
}

// Proto returns the error as a message, for streams and batches. The result for nil is nil.
func (e *Error) Proto() *kvv1.Error {
	if e == nil {
		return nil
	}
	return &kvv1.Error{
		Code: uint32(e.Code), Message: e.Message, Reason: e.Reason, Details: e.wireDetails(),
		RetryAfterMs: uint32(e.RetryAfter / time.Millisecond), Present: e.Present,
	}
}

// FromProto is the inverse of Error.Proto.
func FromProto(pb *kvv1.Error) *Error {
	if pb == nil {
		return nil
	}
	e := &Error{
		Code: codes.Code(pb.GetCode()), Message: pb.GetMessage(), Reason: pb.GetReason(),
		RetryAfter: time.Duration(pb.GetRetryAfterMs()) * time.Millisecond, Present: pb.GetPresent(),
	}
	e.setDetails(pb.GetDetails())
	return e
}

// AsError converts any error to an Error. It knows Errors, refused changes, failed connections, gRPC statuses
// and the errors of contexts, and calls all others internal. The result for nil is nil.
func AsError(err error) *Error {
	if err == nil { // before the variables below, which escape
		return nil
	}
	var e *Error
	var refusal *topology.Refusal
	var unconnected *ConnectError
	switch {
	case errors.As(err, &e):
		return e
	case errors.As(err, &refusal):
		return &Error{Code: refusalCode(refusal.Kind), Reason: refusal.Reason, Message: refusal.Message, Details: refusal.Details}
	case errors.As(err, &unconnected):
		return &Error{Code: codes.Unavailable, Reason: ReasonNotSent, Message: unconnected.Sentence, Unconnected: true}
	case errors.Is(err, context.DeadlineExceeded):
		return Errorf(codes.DeadlineExceeded, ReasonDeadline, "the deadline passed")
	case errors.Is(err, context.Canceled):
		return Errorf(codes.Canceled, "CANCELED", "the request was cancelled")
	}
	if st, ok := status.FromError(err); ok {
		return fromStatus(st)
	}
	return Errorf(codes.Internal, ReasonInternal, "%s", err.Error())
}

func fromStatus(st *status.Status) *Error {
	e := &Error{Code: st.Code(), Message: st.Message(), Reason: ReasonInternal}
	if sentence, marker := connectCause(st.Message()); marker != "" {
		e.Message, e.Unconnected, e.Handshake, e.WrongPort = sentence, true, marker == HandshakeMarker, marker == WrongPortMarker
	}
	switch st.Code() {
	case codes.Unavailable:
		e.Reason = ReasonLinkBroken
	case codes.DeadlineExceeded:
		e.Reason = ReasonDeadline
	}
	for _, d := range st.Details() {
		switch d := d.(type) {
		case *errdetails.ErrorInfo:
			if d.GetDomain() == errorDomain {
				e.Reason = d.GetReason()
				e.setDetails(d.GetMetadata())
			}
		case *errdetails.RetryInfo:
			e.RetryAfter = d.GetRetryDelay().AsDuration()
		case *kvv1.PresentRecord:
			e.Present = d
		}
	}
	return e
}

func refusalCode(k topology.RefusalKind) codes.Code {
	switch k {
	case topology.Invalid:
		return codes.InvalidArgument
	case topology.NotFound:
		return codes.NotFound
	case topology.Exists:
		return codes.AlreadyExists
	case topology.Precondition:
		return codes.FailedPrecondition
	case topology.Conflict:
		return codes.Aborted
	}
	return codes.Internal
}

// NewerEpoch returns the epoch of the newer topology because of which a node refused a call, or 0.
func NewerEpoch(err error) uint64 {
	if e, ok := errors.AsType[*Error](err); ok && (e.Reason == ReasonStaleEpoch || e.Reason == ReasonNotOwner) {
		return e.Epoch
	}
	return 0
}
