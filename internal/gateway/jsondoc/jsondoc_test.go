package jsondoc

import (
	"bytes"
	"encoding/json"
	"testing"
	"time"
)

func TestNilListsAreEmpty(t *testing.T) {
	type inner struct {
		List []string `json:"list"`
		Left []string `json:"left,omitempty"`
	}
	got, err := Marshal(Object{"direct", []int(nil), "inner", inner{}, "lists", [][]int{nil}})
	if want := `{"direct":[],"inner":{"list":[]},"lists":[[]]}`; err != nil || string(got) != want {
		t.Errorf("got %s, %v; want %s", got, err, want)
	}
}

func TestInvalidUTF8IsReplaced(t *testing.T) {
	if got, err := Marshal("a\xff"); err != nil || string(got) != "\"a\ufffd\"" {
		t.Errorf("got %s, %v", got, err)
	}
}

// Scripts read documents, so all else must be what encoding/json writes.
func TestMarshalEqualsEncodingJSON(t *testing.T) {
	type tagged struct {
		Zero   int       `json:"zero,omitempty"`
		False  bool      `json:"false,omitempty"`
		Moment time.Time `json:"moment,omitzero"`
		Absent *int      `json:"absent"`
	}
	for _, doc := range []any{
		nil, (*tagged)(nil), tagged{}, map[string]int(nil), map[string]int{"b": 1, "a": 2, "c": 3}, "<a> & é\u2028\x00\b",
		1e21, 1e-7, 0.1, uint64(1<<64 - 1), time.Second, time.Unix(1, 5).UTC(), []byte("x"), json.RawMessage(` [1.50, "\u00e9"]`),
	} {
		var want bytes.Buffer
		enc := json.NewEncoder(&want)
		enc.SetEscapeHTML(false)
		if err := enc.Encode(doc); err != nil {
			t.Fatal(err)
		}
		if got, err := Marshal(doc); err != nil || string(got)+"\n" != want.String() {
			t.Errorf("got %s, %v; want %s", got, err, &want)
		}
	}
}
