package changelog

import (
	"bytes"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/record"
)

func FuzzDelta(f *testing.F) {
	f.Add([]byte("1 the first member, the second member"), []byte("2 the first member, a new one, the second member"))
	f.Add([]byte(""), []byte("aaaaaaaaaaaaaaaaaaaa"))
	f.Add([]byte("aaaaaaaaaaaaaaaaaaaab"), []byte("aaaaaaaaa"))
	f.Fuzz(func(t *testing.T, a, b []byte) {
		patch(a, b)
		n := Note{After: make([]Dot, 2), Writes: []Write{{Value: a}, {Value: b}, {}}, inRecord: true}
		n.Compress(a)
		writes, _ := (&Row{Record: record.Record{Payload: a}, Note: n.Encode()}).Writes()
		if !bytes.Equal(writes[0].Value, a) || !bytes.Equal(writes[1].Value, b) {
			t.Errorf("the values become %q and %q", writes[0].Value, writes[1].Value)
		}
	})
}
