package terminal

import (
	"fmt"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

// TestYAML: a document is the same in YAML as in JSON, whatever its texts look like.
func TestYAML(t *testing.T) {
	type doc struct {
		Texts []string       `json:"texts" yaml:"texts"`
		Size  uint64         `json:"size_bytes" yaml:"size_bytes"`
		Share float64        `json:"share" yaml:"share"`
		None  *int           `json:"none" yaml:"none"`
		Yes   bool           `json:"yes" yaml:"yes"`
		Empty []int          `json:"empty" yaml:"empty"`
		Inner map[string]int `json:"inner" yaml:"inner"`
	}
	want := doc{
		Texts: []string{"", "true", "12", "0x1f", "null", "~", "a: b", "- a", "#17", "é\u2028", "two\nlines\n", " x", "\x7f\x00", "<&>", "2026-03-01", "1e3"},
		Size:  1 << 63, Share: 0.25, Yes: true, Empty: []int{}, Inner: map[string]int{"b": 1, "a": 2},
	}
	var out strings.Builder
	if err := WriteYAML(&out, want); err != nil {
		t.Fatal(err)
	}
	var got doc
	if err := yaml.Unmarshal([]byte(out.String()), &got); err != nil {
		t.Fatalf("%v in\n%s", err, out.String())
	}
	if a, b := fmt.Sprintf("%#v", want), fmt.Sprintf("%#v", got); a != b {
		t.Errorf("%s\ncame back as\n%s\nfrom\n%s", a, b, out.String())
	}
}
