package partition_test

import (
	"reflect"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/partition"
)

func TestTruncate(t *testing.T) {
	rows := partition.Rows{{Key: []byte("a")}, {Key: []byte("b")}, {Key: []byte("c")}}
	for _, tc := range []struct {
		reverse    bool
		limitBytes int
		want       partition.Page
	}{
		{false, 0, partition.Page{Rows: rows[:1], Last: []byte("a")}},
		{true, 1, partition.Page{Rows: rows[1:], Last: []byte("b")}},
		{false, 2, partition.Page{Rows: rows}},
	} {
		if got := (&partition.Query{Reverse: tc.reverse}).Truncate(partition.Page{Rows: rows}, tc.limitBytes); !reflect.DeepEqual(got, tc.want) {
			t.Errorf("after %d bytes, the page is %q, want %q", tc.limitBytes, got, tc.want)
		}
	}
}
