package backup

import (
	"encoding/binary"
	"reflect"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/record"
)

// FuzzLayer: what is taken for the keys of a layer can be used, and is written in the same way again.
func FuzzLayer(f *testing.F) {
	for _, e := range []entry{
		{key: []byte("deleted"), deleted: true},
		{key: []byte("k"), version: record.Version{Time: 1 << 60, Incarnation: 300, Changed: 1}, expiresAt: 1 << 41, length: 1 << 20},
	} {
		f.Add(appendEntry(appendEntry(nil, &e), &e))
	}
	f.Add(binary.AppendUvarint([]byte("\x01k\x00\x00\x00\x00\x00\x00\x00\x00\x00\x01"), 1<<63)) // a negative length
	f.Fuzz(func(t *testing.T, in []byte) {
		all, err := decodeEntries(in)
		if err != nil {
			return
		}
		var out []byte
		for i := range all {
			if e := &all[i]; e.length < 0 || e.expiresAt < 0 || e.version.Changed < 0 {
				t.Fatalf("%x is read as %+v", in, e)
			}
			out = appendEntry(out, &all[i])
		}
		if again, err := decodeEntries(out); err != nil || !reflect.DeepEqual(again, all) {
			t.Errorf("%x is written as %x, and read again as %+v, %v; want %+v", in, out, again, err, all)
		}
	})
}
