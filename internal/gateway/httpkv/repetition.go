package httpkv

import (
	"cmp"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// Headers by which clients repeat writes safely: see DESIGN.md.
const (
	clockHeader     = "Kvasir-Clock"
	startByHeader   = "Kvasir-Start-By"
	sinceHeader     = "Kvasir-Since"
	againHeader     = "Kvasir-Again"
	timestampHeader = "Kvasir-Timestamp"
	requestIDHeader = "Kvasir-Request-Id"
	// idempotencyHeader is the older name of requestIDHeader. Elsewhere it takes any text, and is remembered for hours.
	idempotencyHeader = "Idempotency-Key"
)

// readRepetition returns the option that makes it safe for the client to send a write again, or nil if it does not mean to.
func (x *exchange) readRepetition() (client.CallOption, error) {
	id, limit := x.requestID(), x.r.Header.Get(startByHeader)
	if limit != "" {
		by, err := strconv.ParseUint(limit, 10, 48)
		if err != nil {
			return nil, badRequest(startByHeader, "%s %.32q: want milliseconds since 1970, by the clock in the header %s", startByHeader, limit, clockHeader)
		}
		now := time.Now() // before the clock is read, so that a pause in between makes the limit earlier
		left := time.Duration(min(int64(by)-x.cfg.Wall(), maxTimeout.Milliseconds())) * time.Millisecond
		switch ns := x.cfg.Topology().Namespace(x.namespace); {
		case id != "" && ns != nil && ns.Conditional: // a late attempt gets the answer of the first one
		case id == "" && x.op.name == "transaction":
			return nil, badRequest(startByHeader, "a transaction cannot be limited by %s: repeat it with a %s", startByHeader, requestIDHeader)
		case int64(by) < x.cfg.Wall():
			return nil, kverror.Errorf(codes.Unavailable, kverror.ReasonTooLate, "the write arrived after the time in %s, and nothing was written", startByHeader)
		case id == "" || ns != nil && !ns.Conditional:
			return clientopt.StartBy(now.Add(left)), nil
		default:
			x.unsureOfNamespace = true
		}
	}
	if id == "" {
		return nil, nil
	}
	first, ok := timeOfRequestID(id)
	if !ok {
		return nil, badRequest(idempotencyHeader, "the identifier of the request, %.40q, does not have the time of the first attempt, without which a late repetition "+
			"could take effect twice: want a UUID of version 7, or MILLISECONDS.RANDOM, as in %d.k3x9f2", id, x.cfg.Wall())
	}
	return client.RequestID(id, first), nil
}

// readTries returns the option by which all attempts of a write to a plain namespace take effect once, or nil.
func (x *exchange) readTries() (client.CallOption, error) {
	sinceText, againText := x.r.Header.Get(sinceHeader), x.r.Header.Get(againHeader)
	if sinceText == "" && againText == "" {
		return nil, nil
	}
	since, err := strconv.ParseUint(sinceText, 10, 64)
	if err != nil || hlc.Timestamp(since).Millis() < earliestSince {
		return nil, badRequest(sinceHeader, "%s %.32q: want the header %s times 65536, as in %d", sinceHeader, sinceText, clockHeader, hlc.At(x.cfg.Wall()))
	}
	again, err := strconv.ParseBool(cmp.Or(againText, "false"))
	if err != nil {
		return nil, badRequest(againHeader, "%s %.32q: want true or false", againHeader, againText)
	}
	return clientopt.Repeat(since, again), nil
}

// earliestSince is in 1973, in milliseconds. A time before that is one in milliseconds that was not multiplied.
const earliestSince = 100_000_000_000

func (x *exchange) requestID() string {
	return strings.Trim(cmp.Or(x.r.Header.Get(requestIDHeader), x.r.Header.Get(idempotencyHeader)), `"`)
}

// timeOfRequestID returns when a write was first tried. A key remembers its writes for a short time only, and the time tells whether it can
// have forgotten this one.
func timeOfRequestID(id string) (time.Time, bool) {
	if u, err := uuid.Parse(id); err == nil && u.Version() == 7 {
		return time.Unix(u.Time().UnixTime()), true
	}
	millis, random, _ := strings.Cut(id, ".")
	first, err := strconv.ParseUint(millis, 10, 48)
	return time.UnixMilli(int64(first)), err == nil && random != ""
}

// retriable returns the error of a write for its client. If the namespace is so new that this node did not know it, the write had
// the identifier for conditional ones. At the client's next attempt the node knows better.
func (x *exchange) retriable(err error) error {
	if e, ok := errors.AsType[*client.Error](err); ok && x.unsureOfNamespace && e.Reason == kverror.ReasonNotConditional {
		return kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "this node has just learned of the namespace, and nothing was written").RetryIn(50 * time.Millisecond)
	}
	return err
}

// warnOfRepetition adds to the error of a failed condition that a proxy may be its cause. The node cannot tell a repetition from the same
// request of another client. HTTP/1.0 is the sign of nginx with its defaults, which repeats a PUT or DELETE.
func (x *exchange) warnOfRepetition(err error) error {
	e, ok := errors.AsType[*client.Error](err)
	if !ok || e.Reason != kverror.ReasonConditionFailed || x.r.Method == http.MethodPost || x.r.ProtoAtLeast(1, 1) || x.requestID() != "" {
		return err
	}
	warned := *e
	warned.Message += "; if a proxy has repeated this request, its first attempt may have succeeded: behind a proxy, use POST /v1/" + x.op.name + "/NAMESPACE/KEY"
	return &warned
}
