package engine

import (
	"bytes"
	"fmt"
	"math"
	"strconv"

	"github.com/tidwall/redcon"

	"github.com/kvasirdb/kvasir/internal/redis/stepwise"
)

// A reply is nil, a bool for 0 or 1, an int, an int64, a float64, a string, []byte, [][]byte, []any, or one of these types.
type (
	// Status is a simple string.
	Status string
	// Error begins with a word such as ERR. The command has written nothing.
	Error string
	// Map has names and values in turn.
	Map []any
	// Set has members in any order.
	Set [][]byte
	// Flags is a Set of simple strings.
	Flags []Status
	// NullArray says that there is no list.
	NullArray struct{}
	// Push is a message of a subscription.
	Push []any
	// Verbatim is a text for people.
	Verbatim string
	// Encoded is any number of replies that are ready to be sent.
	Encoded []byte
	// decimal is a number with a fraction, in a form of its own.
	decimal string
)

// Error implements error.
func (e Error) Error() string { return string(e) }

// Errorf returns an error reply.
func Errorf(format string, args ...any) Error { return Error(fmt.Sprintf(format, args...)) }

// OK is the reply of a command that has nothing else to say.
const OK = Status("OK")

// Errors that clients know by their first word, and some people by heart.
const (
	ErrWrongType    = "WRONGTYPE Operation against a key holding the wrong kind of value"
	ErrSyntax       = "ERR syntax error"
	ErrNotAnInteger = "ERR value is not an integer or out of range"
	ErrNotAFloat    = "ERR value is not a valid float"
	ErrOverflow     = "ERR increment or decrement would overflow"
	errNoKey        = "ERR no such key"
)

// AppendReply appends the encoding of a reply in version 2 or 3 of the protocol.
func AppendReply(b []byte, reply any, resp3 bool) []byte {
	w := writer{b, resp3, math.MaxInt}
	w.value(reply)
	return w.b
}

// AppendArray appends the beginning of an array of n replies.
func AppendArray(b []byte, n int) []byte { return redcon.AppendArray(b, n) }

// writer encodes replies. It stops once it has more than limit bytes.
type writer struct {
	b     []byte
	resp3 bool
	limit int
}

func (w *writer) value(v any) {
	switch v := v.(type) {
	case nil:
		w.null("$-1\r\n")
	case NullArray:
		w.null("*-1\r\n")
	case bool:
		w.b = redcon.AppendUint(w.b, flag(v, 1))
	case int:
		w.b = redcon.AppendInt(w.b, int64(v))
	case int64:
		w.b = redcon.AppendInt(w.b, v)
	case float64:
		w.decimal(formatDouble(v))
	case decimal:
		w.decimal(string(v))
	case Verbatim:
		if w.resp3 {
			w.b = fmt.Appendf(w.b, "=%d\r\ntxt:%s\r\n", len(v)+4, v)
		} else {
			w.b = redcon.AppendBulkString(w.b, string(v))
		}
	case string:
		w.b = redcon.AppendBulkString(w.b, v)
	case []byte:
		w.bytes(v)
	case [][]byte:
		w.words('*', v)
	case Set:
		w.words('~', v)
	case Flags:
		aggregate(w, '~', v, func(s Status) { w.value(s) })
	case []any:
		aggregate(w, '*', v, w.value)
	case Map:
		aggregate(w, '%', v, w.value)
	case Push:
		aggregate(w, '>', v, w.value)
	case Status:
		w.b = redcon.AppendString(w.b, string(v))
	case Error:
		w.b = redcon.AppendError(w.b, string(v))
	default:
		if encoded := v.(Encoded); w.b == nil {
			w.b = encoded // large replies are not copied
		} else {
			w.b = stepwise.Append(w.b, encoded)
		}
	}
}

func (w *writer) decimal(text string) {
	if w.resp3 {
		w.b = append(append(append(w.b, ','), text...), "\r\n"...)
	} else {
		w.b = redcon.AppendBulkString(w.b, text)
	}
}

func (w *writer) null(inRESP2 string) {
	if w.resp3 {
		inRESP2 = "_\r\n"
	}
	w.b = append(w.b, inRESP2...)
}

// bulkBytes is at most what surrounds a value in a reply.
const bulkBytes = len("$536870912\r\n\r\n")

// bytes makes room first, or a large value would be copied again for the end of its line.
func (w *writer) bytes(value []byte) {
	w.b = redcon.AppendBulk(stepwise.Grow(w.b, len(value)+bulkBytes), value)
}

// words makes room for all at once, since a long reply would leave twice its size as garbage while it grows.
func (w *writer) words(kind byte, all [][]byte) {
	need := bulkBytes
	for _, word := range all {
		need += len(word) + bulkBytes
	}
	w.b = stepwise.Grow(w.b, min(need, w.limit))
	aggregate(w, kind, all, w.bytes)
}

// aggregate writes a kind of RESP3. RESP2 has only arrays.
func aggregate[T any](w *writer, kind byte, all []T, write func(T)) {
	n := len(all)
	if !w.resp3 {
		kind = '*'
	} else if kind == '%' {
		n /= 2
	}
	w.b = append(strconv.AppendInt(append(w.b, kind), int64(n), 10), "\r\n"...)
	for i := 0; i < len(all) && len(w.b) <= w.limit; i++ {
		write(all[i])
	}
}

// ReplyBytes returns the size of the first n replies among some that AppendReply has encoded.
func ReplyBytes(replies []byte, n int) (size int) {
	for ; n > 0 && size < len(replies); n-- {
		line := replies[size : size+bytes.IndexByte(replies[size:], '\n')+1]
		size += len(line)
		switch line[0] {
		case '$', '=', '*', '~', '>', '%':
			count, _ := strconv.Atoi(string(line[1 : len(line)-2]))
			if line[0] == '%' {
				n += 2 * count
			} else if line[0] != '$' && line[0] != '=' {
				n += max(count, 0)
			} else if count >= 0 {
				size += count + len("\r\n")
			}
		}
	}
	return size
}
