package kverror

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"reflect"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	statuspb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// encodings are the two ways in which an error reaches another process. Both go through bytes.
var encodings = map[string]func(*testing.T, *Error) *Error{
	"status": func(t *testing.T, e *Error) *Error {
		st := status.Convert(e) // as a gRPC server does
		return AsError(status.ErrorProto(overWire(t, st.Proto(), &statuspb.Status{})))
	},
	"message": func(t *testing.T, e *Error) *Error { return FromProto(overWire(t, e.Proto(), &kvv1.Error{})) },
}

func overWire[M proto.Message](t *testing.T, sent, received M) M {
	t.Helper()
	b, err := proto.Marshal(sent)
	if err == nil {
		err = proto.Unmarshal(b, received)
	}
	if err != nil {
		t.Fatal(err)
	}
	return received
}

// The reasons are written out, because released programs depend on their spelling and on what each allows.
func TestEveryReasonSurvivesTheWire(t *testing.T) {
	groups := []struct {
		nothingDone, decided bool
		reasons              string
	}{
		{nothingDone: true, reasons: `NOT_SENT STOPPING NOT_READY TOO_LATE DEADLINE_TOO_SHORT OVERLOADED NOT_ENOUGH_REPLICAS STALE_EPOCH
			EPOCH_AHEAD NOT_OWNER BELOW_PROMISE CLOCK_SKEW WRONG_PEER WRONG_PORT DISK_FULL NO_LEADER NO_ANSWER OLDER_SOFTWARE CONTENDED FEED_OFF
			NAMESPACE_CHANGED PARTITION_FULL NAMESPACE_FULL RATE_LIMITED TOKEN_TOO_OLD TOKEN_FOREIGN NOT_ALLOWED NOT_KNOWN BAD_CREDENTIALS
			NO_SNAPSHOT SNAPSHOT_GONE ENCRYPTION`},
		{decided: true, reasons: `CONDITION_FAILED NOT_CONDITIONAL NOT_A_NUMBER NUMBER_OVERFLOW VALUE_TOO_LONG WRONG_TYPE REQUEST_ID_REUSED LINKED READ_ONLY`},
		{reasons: `LINK_BROKEN REPLIES_NOT_READ OUTCOME_UNKNOWN READ_FAILED REPAIR_FAILED NOT_IN_SYNC REPORT_TOO_LARGE NO_WAY CORRUPT DEADLINE
			OTHER_RUN CANNOT_RESTART KEY_NOT_FOUND UNKNOWN_OPERATION REQUEST_FORGOTTEN BAD_REQUEST INTERNAL REASON_OF_A_LATER_RELEASE`},
	}
	untested := maps.Clone(effects)
	for _, group := range groups {
		for _, reason := range strings.Fields(group.reasons) {
			delete(untested, reason)
			for name, send := range encodings {
				t.Run(reason+"/"+name, func(t *testing.T) {
					// The reason must win over the one that a code alone stands for.
					for code := codes.Canceled; code <= codes.Unauthenticated; code++ {
						sent := Errorf(code, reason, "vnode %d failed", 7).With("limit", 64).RetryIn(1500 * time.Millisecond)
						sent.Epoch, sent.Promise, sent.TraceID = 13, 1<<64-1, 99
						want := *sent
						want.Details = map[string]string{"limit": "64", "epoch": "13", "promise": "18446744073709551615", "trace_id": "99"}

						got := send(t, sent)
						if !reflect.DeepEqual(*got, want) {
							t.Fatalf("received %#v, want %#v", *got, want)
						}
						if got.NothingDone() != group.nothingDone || got.Decided() != group.decided {
							t.Fatalf("NothingDone is %t and Decided %t, want %t and %t", got.NothingDone(), got.Decided(), group.nothingDone, group.decided)
						}
						if want := code == codes.Unauthenticated || code == codes.PermissionDenied; got.Refused() != want {
							t.Fatalf("with code %s, Refused is %t", code, got.Refused())
						}
						if len(sent.Details) != 1 {
							t.Fatalf("sending changed the details to %v", sent.Details)
						}
					}
				})
			}
		}
	}
	for reason := range untested {
		t.Errorf("%s is missing from this test", reason)
	}
}

func TestUnsetFieldsStayUnset(t *testing.T) {
	for name, send := range encodings {
		sent := Errorf(codes.Unavailable, ReasonStopping, "stopping")
		if got := send(t, sent); !reflect.DeepEqual(got, sent) {
			t.Errorf("%s: received %#v, want %#v", name, *got, *sent)
		}
	}
	if AsError(nil) != nil || FromProto(nil) != nil || (*Error)(nil).Proto() != nil || DialError("a:1", nil) != nil {
		t.Error("nil became an error")
	}
}

func TestOnlyAStatusOmitsALargePresentValue(t *testing.T) {
	for _, tc := range []struct {
		encoding string
		size     int
		omitted  bool
	}{
		{"status", maxStatusValue, false},
		{"status", maxStatusValue + 1, true},
		{"message", maxStatusValue + 1, false},
	} {
		sent := Errorf(codes.FailedPrecondition, ReasonConditionFailed, "the key exists")
		sent.Present = &kvv1.PresentRecord{Found: true, Value: bytes.Repeat([]byte("v"), tc.size), Timestamp: 5, Incarnation: 6, ExpiresAtMs: 7}
		want := proto.CloneOf(sent.Present)
		if tc.omitted {
			want.Value, want.ValueOmitted = nil, true
		}
		if got := encodings[tc.encoding](t, sent).Present; !proto.Equal(got, want) {
			t.Errorf("%+v: received %d bytes, omitted %t, timestamp %d", tc, len(got.GetValue()), got.GetValueOmitted(), got.GetTimestamp())
		}
	}
}

func TestAnInvalidFieldIsAFieldViolation(t *testing.T) {
	for _, tc := range []struct {
		err  *Error
		want string
	}{
		{Errorf(codes.InvalidArgument, ReasonBadRequest, "too long").With("field", "key"), "key: too long"},
		{Errorf(codes.InvalidArgument, ReasonBadRequest, "too long"), ""},
		{Errorf(codes.FailedPrecondition, ReasonClockSkew, "too late").With("field", "attempt.since"), ""},
	} {
		got := ""
		for _, d := range tc.err.GRPCStatus().Details() {
			if bad, ok := d.(*errdetails.BadRequest); ok {
				got = bad.GetFieldViolations()[0].GetField() + ": " + bad.GetFieldViolations()[0].GetDescription()
			}
		}
		if got != tc.want {
			t.Errorf("%#v: the violation is %q, want %q", *tc.err, got, tc.want)
		}
	}
}

func TestAsErrorClassifiesOtherErrors(t *testing.T) {
	foreign, err := status.New(codes.Unavailable, "a proxy failed").WithDetails(&errdetails.ErrorInfo{Domain: "proxy", Reason: ReasonNotSent})
	if err != nil {
		t.Fatal(err)
	}
	connectionError := func(desc string) error {
		return status.Errorf(codes.Unavailable, "connection error: desc = %q", desc)
	}
	const sentence = `a:1 is "odd"`
	for _, tc := range []struct {
		name string
		err  error
		want Error
	}{
		{"wrapped Error", fmt.Errorf("put: %w", Errorf(codes.Aborted, ReasonContended, "m")), Error{Code: codes.Aborted, Reason: ReasonContended, Message: "m"}},
		{"invalid change", topology.Refuse(topology.Invalid, "R", "m"), Error{Code: codes.InvalidArgument, Reason: "R", Message: "m"}},
		{"not found", topology.Refuse(topology.NotFound, "R", "m"), Error{Code: codes.NotFound, Reason: "R", Message: "m"}},
		{"exists", topology.Refuse(topology.Exists, "R", "m"), Error{Code: codes.AlreadyExists, Reason: "R", Message: "m"}},
		{"precondition", topology.Refuse(topology.Precondition, "R", "m"), Error{Code: codes.FailedPrecondition, Reason: "R", Message: "m"}},
		{"conflict", topology.Refuse(topology.Conflict, "R", "m", "vnode", 7),
			Error{Code: codes.Aborted, Reason: "R", Message: "m", Details: map[string]string{"vnode": "7"}}},
		{"deadline", fmt.Errorf("get: %w", context.DeadlineExceeded), Error{Code: codes.DeadlineExceeded, Reason: ReasonDeadline, Message: "the deadline passed"}},
		{"cancelled", context.Canceled, Error{Code: codes.Canceled, Reason: "CANCELED", Message: "the request was cancelled"}},
		{"dial that timed out", &ConnectError{"m", context.DeadlineExceeded}, Error{Code: codes.Unavailable, Reason: ReasonNotSent, Message: "m", Unconnected: true}},
		{"bare unavailable", status.Error(codes.Unavailable, "m"), Error{Code: codes.Unavailable, Reason: ReasonLinkBroken, Message: "m"}},
		{"bare deadline", status.Error(codes.DeadlineExceeded, "m"), Error{Code: codes.DeadlineExceeded, Reason: ReasonDeadline, Message: "m"}},
		{"other bare status", status.Error(codes.Unimplemented, "m"), Error{Code: codes.Unimplemented, Reason: ReasonInternal, Message: "m"}},
		{"reason of another domain", foreign.Err(), Error{Code: codes.Unavailable, Reason: ReasonLinkBroken, Message: "a proxy failed"}},
		{"gRPC could not dial", connectionError("transport: Error while dialing: " + sentence),
			Error{Code: codes.Unavailable, Reason: ReasonLinkBroken, Message: sentence, Unconnected: true}},
		{"TLS failed", connectionError("transport: authentication handshake failed: " + sentence),
			Error{Code: codes.Unavailable, Reason: ReasonLinkBroken, Message: sentence, Unconnected: true, Handshake: true}},
		{"wrong port", connectionError("error reading server preface: " + GreetingMarker + WrongPortMarker + sentence),
			Error{Code: codes.Unavailable, Reason: ReasonLinkBroken, Message: sentence, Unconnected: true, WrongPort: true}},
		{"no greeting on a write", status.Error(codes.Unavailable, GreetingMarker+sentence),
			Error{Code: codes.Unavailable, Reason: ReasonLinkBroken, Message: sentence, Unconnected: true}},
		{"marker inside another message", status.Error(codes.NotFound, "no key handshake failed: x"),
			Error{Code: codes.NotFound, Reason: ReasonInternal, Message: "no key handshake failed: x"}},
		{"anything else", errors.New("100% odd"), Error{Code: codes.Internal, Reason: ReasonInternal, Message: "100% odd"}},
	} {
		got := *AsError(tc.err)
		if len(got.Details) == 0 {
			got.Details = nil
		}
		if !reflect.DeepEqual(got, tc.want) {
			t.Errorf("%s: got %#v, want %#v", tc.name, got, tc.want)
		}
	}
}

func TestNetworkErrors(t *testing.T) {
	for _, tc := range []struct {
		cause                    error
		refused, timeout, hangUp bool
		sentence                 string
	}{
		{cause: syscall.ECONNREFUSED, refused: true, sentence: "a:1 refuses connections"},
		{cause: &net.DNSError{IsNotFound: true}, sentence: "a:1 has a name that does not resolve"},
		{cause: &net.DNSError{IsTimeout: true}, sentence: "a:1 has a name that the name servers have not resolved in time"},
		{cause: context.DeadlineExceeded, timeout: true, sentence: "a:1 does not answer"},
		{cause: context.Canceled, timeout: true, sentence: "a:1 does not answer"},
		{cause: os.ErrDeadlineExceeded, timeout: true, sentence: "a:1 does not answer"},
		{cause: syscall.ETIMEDOUT, timeout: true, sentence: "a:1 does not answer"},
		{cause: io.EOF, hangUp: true, sentence: "a:1 cannot be reached"},
		{cause: io.ErrUnexpectedEOF, hangUp: true, sentence: "a:1 cannot be reached"},
		{cause: syscall.ECONNRESET, hangUp: true, sentence: "a:1 cannot be reached"},
		{cause: syscall.EPIPE, hangUp: true, sentence: "a:1 cannot be reached"},
		{cause: syscall.EHOSTUNREACH, sentence: "a:1 cannot be reached"},
		{cause: NoAnswer("b:2"), sentence: "b:2 does not answer"},
	} {
		err := &net.OpError{Op: "dial", Net: "tcp", Err: tc.cause}
		if IsRefused(err) != tc.refused || IsTimeout(err) != tc.timeout || IsHangUp(err) != tc.hangUp {
			t.Errorf("%v: refused %t, timeout %t, hang-up %t", err, IsRefused(err), IsTimeout(err), IsHangUp(err))
		}
		got := DialError("a:1", err)
		if !strings.HasPrefix(got.Error(), tc.sentence) || !errors.Is(got, tc.cause) || !AsError(got).NothingDone() {
			t.Errorf("%v became %q, want %q with the same cause, and safe to retry", err, got, tc.sentence)
		}
	}
}

func TestNewerEpoch(t *testing.T) {
	for _, tc := range []struct {
		err  error
		want uint64
	}{
		{&Error{Reason: ReasonStaleEpoch, Epoch: 13}, 13},
		{fmt.Errorf("put: %w", &Error{Reason: ReasonNotOwner, Epoch: 13}), 13},
		{&Error{Reason: ReasonEpochAhead, Epoch: 13}, 0},
		{io.EOF, 0},
		{nil, 0},
	} {
		if got := NewerEpoch(tc.err); got != tc.want {
			t.Errorf("NewerEpoch(%#v) = %d, want %d", tc.err, got, tc.want)
		}
	}
}
