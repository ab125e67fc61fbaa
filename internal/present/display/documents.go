package display

import (
	"cmp"
	"encoding/json"
	"math"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Object is what -o json and -o yaml print.
type Object = jsondoc.Object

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

// ChangeDoc is a change that the orchestrators made, in the history of one thing.
func ChangeDoc(c *topologyv1.Change) Object {
	return Object{"epoch", c.GetEpoch(), "at", TimeDoc(c.GetAtMs()), "what", c.GetWhat()}
}

// TimestampDoc is the time of a timestamp, or null for 0.
func TimestampDoc(ts uint64) *string { return OptionalTime(hlc.Timestamp(ts).Millis()) }
