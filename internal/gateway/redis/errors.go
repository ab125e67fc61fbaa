package redis

import (
	"errors"
	"strings"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// Errors that Redis has, too. Clients know them by their first word, and some people by heart.
const (
	errSyntax       = engine.Error(engine.ErrSyntax)
	errNotAnInteger = engine.Error(engine.ErrNotAnInteger)
	errNoAuth       = "NOAUTH Authentication required."
	errWrongPass    = "WRONGPASS invalid username-password pair or user is disabled."
)

// refusal returns the error of a request that can never succeed.
func refusal(format string, args ...any) error {
	return kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, format, args...)
}

// fromEngine turns a refusal of the engine into one of the cluster, and returns other errors as they are.
func fromEngine(err error) error {
	switch err.(type) {
	case engine.Refusal, engine.Exceeded:
		return refusal("%s", err)
	}
	return err
}

func asError(err error) *kverror.Error { return kverror.AsError(fromEngine(err)) }

// okOr returns OK, or the reply for err unless that is nil.
func okOr(err error) any {
	if err != nil {
		return errorReply(err)
	}
	return engine.OK
}

// errorReply returns the reply for an error. Its first word tells clients what to do: most of them try again after TRYAGAIN and LOADING,
// by which nothing was done. After UNCERTAIN a counter may have been increased.
func errorReply(err error) engine.Error { return engine.Error(errorText(err)) }

func errorText(err error) string {
	if text, is := err.(engine.Error); is {
		return string(text)
	}
	reason, message := "", ""
	if e, ok := errors.AsType[*client.Error](err); ok {
		reason, message = e.Reason, e.Message
	} else {
		known := asError(err)
		reason, message = known.Reason, known.Message
	}
	if errors.Is(err, client.ErrOutcomeUnknown) {
		return "UNCERTAIN the write may have taken effect or not: " + message
	}
	switch reason {
	case kverror.ReasonNotKnown:
		return errNoAuth
	case kverror.ReasonBadCredentials:
		if strings.HasPrefix(message, "the token or password is not valid") {
			return errWrongPass
		}
		return "WRONGPASS " + message
	case kverror.ReasonNotAllowed:
		return "NOPERM " + message
	case kverror.ReasonReadOnly:
		return "READONLY " + message
	case kverror.ReasonWrongType:
		return engine.ErrWrongType
	case kverror.ReasonNotANumber:
		return engine.ErrNotAnInteger
	case kverror.ReasonNumberOverflow:
		return engine.ErrOverflow
	case kverror.ReasonNotEnoughReplicas:
		return "NOREPLICAS " + message
	case kverror.ReasonDiskFull, kverror.ReasonPartitionFull, kverror.ReasonNamespaceFull:
		return "OOM " + message
	case kverror.ReasonOverloaded, kverror.ReasonRateLimited, kverror.ReasonNotReady, kverror.ReasonStopping, kverror.ReasonContended:
		return "TRYAGAIN " + message
	}
	return "ERR " + message
}
