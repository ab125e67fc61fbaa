package httpkv

import (
	"cmp"
	"errors"
	"net/http"
	"strconv"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

func badRequest(field, format string, args ...any) *kverror.Error {
	return kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, format, args...).With("field", field[:min(len(field), 32)])
}

// statusError is an error with a status that no code of gRPC has.
type statusError struct {
	status int
	error
}

// Unwrap returns the error itself.
func (e statusError) Unwrap() error { return e.error }

// failure is an error as clients get it.
type failure struct {
	client.Error
	status int
}

// Statuses by reason go before those by code. What has neither is a defect.
var (
	statusByReason = map[string]int{
		kverror.ReasonConditionFailed: http.StatusPreconditionFailed,
		kverror.ReasonPartitionFull:   http.StatusInsufficientStorage,
		kverror.ReasonNamespaceFull:   http.StatusInsufficientStorage,
		kverror.ReasonDiskFull:        http.StatusInsufficientStorage,
		kverror.ReasonOlderSoftware:   http.StatusServiceUnavailable,
	}
	statusByCode = map[string]int{
		codes.InvalidArgument.String():    http.StatusBadRequest,
		codes.Unauthenticated.String():    http.StatusUnauthorized,
		codes.PermissionDenied.String():   http.StatusForbidden,
		codes.NotFound.String():           http.StatusNotFound,
		codes.FailedPrecondition.String(): http.StatusConflict,
		codes.OutOfRange.String():         http.StatusConflict,
		codes.ResourceExhausted.String():  http.StatusTooManyRequests,
		codes.Unavailable.String():        http.StatusServiceUnavailable,
		codes.Aborted.String():            http.StatusServiceUnavailable,
		codes.DeadlineExceeded.String():   http.StatusServiceUnavailable,
		codes.Canceled.String():           http.StatusServiceUnavailable,
	}
)

// describe gives an error its status, except in the Connect protocol, which prescribes its own (connectStatus).
// A write has 504 if it may have taken effect, and only then.
func describe(err error) failure {
	var f failure
	if e, ok := errors.AsType[*client.Error](err); ok {
		f.Error = *e
	} else {
		e := kverror.AsError(jsondoc.Fault(err))
		f.Error = client.Error{Code: e.Code.String(), Reason: e.Reason, Message: e.Message, Details: e.Details, RetryAfter: e.RetryAfter}
	}
	own, hasOwn := errors.AsType[statusError](err)
	switch {
	case errors.Is(err, client.ErrOutcomeUnknown):
		f.status, f.Reason = http.StatusGatewayTimeout, kverror.ReasonOutcomeUnknown
	case hasOwn:
		f.status = own.status
	default:
		f.status = StatusOf(f.Code, f.Reason)
	}
	return f
}

// StatusOf returns the HTTP status of an error that has had no effect, given the name of its gRPC code and its reason.
func StatusOf(code, reason string) int {
	return cmp.Or(statusByReason[reason], statusByCode[code], http.StatusInternalServerError)
}

func (f failure) doc() jsondoc.Object {
	doc := jsondoc.Object{"reason", f.Reason, "message", f.Message}
	if len(f.Details) > 0 {
		doc = append(doc, "details", f.Details)
	}
	if f.Key != nil {
		doc = append(doc, jsondoc.Bytes("key", f.Key)...)
	}
	if f.Present != nil {
		doc = append(doc, "present", jsondoc.Record(*f.Present, false))
	}
	return doc
}

// fail sends an error.
func (x *exchange) fail(err error) {
	f, h := describe(err), x.w.Header()
	if x.caller != nil {
		f.Message = x.caller.Reworded(f.Reason, f.Details["namespace"], f.Message)
	}
	h.Del("ETag")
	h.Del("Preference-Applied")
	if x.asksEventSourceAgain(f) {
		return
	}
	switch f.status {
	case http.StatusUnauthorized:
		h.Set("WWW-Authenticate", `Bearer realm="Kvasir"`)
	case http.StatusTooManyRequests, http.StatusServiceUnavailable:
		h.Set("Retry-After", strconv.Itoa(int(max(1, (f.RetryAfter+time.Second-1)/time.Second))))
	}
	if f.Present != nil && f.Key == nil {
		f.Present.Key = x.key
	}
	if x.op.shape == aMethod {
		x.failConnect(err)
		return
	}
	_ = x.sendJSON(f.status, f.doc()) // the errors of reads are too small to be refused
}
