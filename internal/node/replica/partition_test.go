package replica

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

func TestAListingOfKeysGetsNoValuesFromTheHead(t *testing.T) {
	written := record.Record{Version: record.Version{Time: hlc.At(wall), Incarnation: 1}, Kind: record.Value, Payload: make([]byte, 1<<20)}
	carried := partition.Rows{{Key: []byte("k"), Record: record.Encode(written)}}
	for keysOnly, wantBytes := range map[bool]int{false: len(written.Payload), true: 0} {
		read := &rowRead{query: &partition.Query{Start: []byte("a"), End: []byte("z"), KeysOnly: keysOnly}, carried: carried}
		rows, err := read.selectCarried()
		if err != nil {
			t.Fatal(err)
		}
		got, err := rows.Record([]byte("k"))
		if err != nil || got.Version != written.Version || got.Kind != record.Value || len(got.Payload) != wantBytes {
			t.Errorf("keys only %v: version %s, kind %d, %d bytes, %v", keysOnly, got.Version, got.Kind, len(got.Payload), err)
		}
	}
}
