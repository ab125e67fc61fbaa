package console

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"math"
	"reflect"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/kvasirdb/kvasir/internal/hlc"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Documents are what -o json and -o yaml print. Their names are a contract with scripts: snake case, durations in _ms, sizes
// in _bytes, times as RFC 3339, and [] for an empty list.

// Object is a document, or a part of one: names and values in turn, in the order in which they are printed. As in the tag of
// a struct, "name,omitempty" is left out if its value is empty. A document that programs read again is a struct.
type Object []any

func (o Object) MarshalJSON() ([]byte, error) {
	var out bytes.Buffer
	enc := json.NewEncoder(&out)
	enc.SetEscapeHTML(false) // the encoder of the whole document decides that
	out.WriteByte('{')
	for i := 0; i < len(o); i += 2 {
		name, optional := strings.CutSuffix(o[i].(string), ",omitempty")
		value, of := o[i+1], reflect.ValueOf(o[i+1])
		isEmpty := !of.IsValid() || of.IsZero()
		if of.Kind() == reflect.Slice && of.Len() == 0 {
			value, isEmpty = []any{}, true
		}
		if optional && isEmpty {
			continue
		}
		if out.Len() > 1 {
			out.WriteByte(',')
		}
		fmt.Fprintf(&out, "%q:", name)
		if err := enc.Encode(value); err != nil {
			return nil, err
		}
	}
	out.WriteByte('}')
	return out.Bytes(), nil
}

// Convert converts a list. An empty list becomes [] in a document, not null.
func Convert[T, D any](all []T, to func(T) D) []D {
	out := make([]D, 0, len(all))
	for _, x := range all {
		out = append(out, to(x))
	}
	return out
}

// TimeDoc is a time given in milliseconds since 1970.
func TimeDoc[T int64 | uint64](ms T) string {
	return time.UnixMilli(int64(ms)).UTC().Format(time.RFC3339Nano)
}

// OptionalTime is TimeDoc, or null for 0.
func OptionalTime[T int64 | uint64](ms T) *string {
	if ms == 0 {
		return nil
	}
	return new(TimeDoc(ms))
}

// TextOr is a text that may be missing, or another one.
func TextOr(text *string, otherwise string) string { return *cmp.Or(text, &otherwise) }

// MillisDoc is a duration in milliseconds, to the microsecond.
func MillisDoc(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

// Number is a figure that a node reported. JSON has no NaN and no infinity: they become null.
type Number float64

func (n Number) MarshalJSON() ([]byte, error) {
	if f := float64(n); math.IsNaN(f) || math.IsInf(f, 0) {
		return []byte("null"), nil
	}
	return json.Marshal(float64(n))
}

// bytesField returns the name and the text of a field with bytes. Bytes that are not UTF-8 are in base64, and the name says so.
func bytesField(name string, b []byte) (field, text string) {
	if utf8.Valid(b) {
		return name, string(b)
	}
	return name + "_base64", base64.StdEncoding.EncodeToString(b)
}

// ChangeDoc is a change that the orchestrators made, in the history of one thing.
func ChangeDoc(c *topologyv1.Change) Object {
	return Object{"epoch", c.GetEpoch(), "at", TimeDoc(c.GetAtMs()), "what", c.GetWhat()}
}

// TimestampDoc is the time of a timestamp, or null for 0.
func TimestampDoc(ts uint64) *string { return OptionalTime(hlc.Timestamp(ts).Millis()) }
