package hyperloglog

import (
	"fmt"
	"testing"
)

// Any string may be passed for a sketch. One that is accepted keeps its registers when it is written again.
func FuzzMerge(f *testing.F) {
	var s Sketch
	for i := range 5000 {
		if s.Add(fmt.Append(nil, i)); i%1000 == 0 {
			f.Add(s.Encode())
		}
	}
	f.Add([]byte("HYLL\x01___________\x7f\xff\x7f"))
	f.Fuzz(func(t *testing.T, b []byte) {
		var first, second Sketch
		if first.Merge(b) != nil {
			return
		}
		if err := second.Merge(first.Encode()); err != nil || first.values != second.values || first.Count() < 0 {
			t.Errorf("the count is %d, and afterwards %d: %v", first.Count(), second.Count(), err)
		}
	})
}
