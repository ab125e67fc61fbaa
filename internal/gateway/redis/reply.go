package redis

import (
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/tidwall/redcon"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// reply is the encoded answer to a command, in version 2 or 3 of the protocol.
type reply struct {
	b     []byte
	three bool
}

func (r *reply) ok()                { r.b = redcon.AppendOK(r.b) }
func (r *reply) status(text string) { r.b = redcon.AppendString(r.b, text) }
func (r *reply) number(n int64)     { r.b = redcon.AppendInt(r.b, n) }
func (r *reply) text(value string)  { r.b = redcon.AppendBulkString(r.b, value) }
func (r *reply) array(n int)        { r.b = redcon.AppendArray(r.b, n) }
func (r *reply) refuse(text string) { r.b = redcon.AppendError(r.b, text) }
func (r *reply) prefix(c byte, n int) {
	r.b = append(strconv.AppendInt(append(r.b, c), int64(n), 10), "\r\n"...)
}

// bytes answers with a value. It makes room first, or a large value would be copied again for the end of its line.
func (r *reply) bytes(value []byte) {
	r.b = redcon.AppendBulk(slices.Grow(r.b, len(value)+bulkBytes), value)
}

// bulkBytes is at most what surrounds a value in a reply.
const bulkBytes = len("$536870912\r\n\r\n")

// yes answers 1 or 0.
func (r *reply) yes(is bool) {
	if is {
		r.number(1)
	} else {
		r.number(0)
	}
}

// null answers that there is no value.
func (r *reply) null() {
	if r.three {
		r.b = append(r.b, "_\r\n"...)
	} else {
		r.b = redcon.AppendNull(r.b)
	}
}

// pairs begins an answer of n names with their values.
func (r *reply) pairs(n int) {
	if r.three {
		r.prefix('%', n)
	} else {
		r.array(2 * n)
	}
}

// set begins an answer of n members without an order.
func (r *reply) set(n int) {
	if r.three {
		r.prefix('~', n)
	} else {
		r.array(n)
	}
}

// pushed begins what is no answer to one command, but a push message of a subscription, in n parts.
func (r *reply) pushed(n int) {
	if r.three {
		r.prefix('>', n)
	} else {
		r.array(n)
	}
}

// nullArray answers that there is no list.
func (r *reply) nullArray() {
	if r.three {
		r.null()
	} else {
		r.b = append(r.b, "*-1\r\n"...)
	}
}

// double answers with a number that may have a fraction.
func (r *reply) double(text string) {
	if r.three {
		r.b = append(append(append(r.b, ','), text...), "\r\n"...)
	} else {
		r.text(text)
	}
}

// page answers with a text for people.
func (r *reply) page(text string) {
	if !r.three {
		r.text(text)
		return
	}
	r.prefix('=', len(text)+4)
	r.b = append(append(append(r.b, "txt:"...), text...), "\r\n"...)
}

// Errors that Redis has, too. Clients know them by their first word, and some people by heart.
const (
	errSyntax       = engine.ErrSyntax
	errNotAnInteger = engine.ErrNotAnInteger
	errNotAFloat    = engine.ErrNotAFloat
	errOverflow     = engine.ErrOverflow
	errNoAuth       = "NOAUTH Authentication required."
	errWrongPass    = "WRONGPASS invalid username-password pair or user is disabled."
)

// fail answers with an error. Its first word tells clients what to do: most of them try again after TRYAGAIN and LOADING,
// by which nothing was done. After UNCERTAIN a counter may have been increased.
func (r *reply) fail(err error) { r.refuse(errorText(err)) }

// numberOr answers with a number, or with err unless it is nil.
func (r *reply) numberOr(n int64, err error) {
	if err != nil {
		r.fail(err)
	} else {
		r.number(n)
	}
}

// okOr answers with OK, or with err unless it is nil.
func (r *reply) okOr(err error) {
	if err != nil {
		r.fail(err)
	} else {
		r.ok()
	}
}

func errorText(err error) string {
	if text, is := err.(engine.Error); is {
		return string(text)
	}
	reason, message := "", ""
	if e, ok := errors.AsType[*client.Error](err); ok {
		reason, message = e.Reason, e.Message
	} else {
		known := kverror.AsError(err)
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
		return errNotAnInteger
	case kverror.ReasonNumberOverflow:
		return errOverflow
	case kverror.ReasonNotEnoughReplicas:
		return "NOREPLICAS " + message
	case kverror.ReasonDiskFull, kverror.ReasonPartitionFull:
		return "OOM " + message
	case kverror.ReasonOverloaded, kverror.ReasonNotReady, kverror.ReasonStopping, kverror.ReasonContended:
		return "TRYAGAIN " + message
	}
	return "ERR " + message
}
