package invariant_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	named   = regexp.MustCompile(`(\w+) +Name = "(\w+)"`)
	mention = regexp.MustCompile(`\b[Ii]nvariants?[ \n\t/]+([0-9]+|[A-Z][a-z]+[A-Z]\w+)`)
)

// Code and docs mention invariants by their names in the list, never by numbers.
func TestMentions(t *testing.T) {
	list, err := os.ReadFile("invariant.go")
	if err != nil {
		t.Fatal(err)
	}
	names := map[string]bool{}
	for _, m := range named.FindAllStringSubmatch(string(list), -1) {
		if names[m[1]] = true; m[1] != m[2] {
			t.Errorf("%s has the text %q", m[1], m[2])
		}
	}
	err = filepath.WalkDir("../../..", func(path string, d fs.DirEntry, err error) error {
		if ext := filepath.Ext(path); err != nil || d.IsDir() || ext != ".go" && ext != ".md" {
			return err
		}
		text, err := os.ReadFile(path)
		for _, m := range mention.FindAllStringSubmatch(string(text), -1) {
			if !names[m[1]] {
				t.Errorf("%s mentions %q, which is not in internal/test/invariant", path, strings.Join(strings.Fields(m[0]), " "))
			}
		}
		return err
	})
	if err != nil || len(names) == 0 {
		t.Fatalf("%d invariants are listed: %v", len(names), err)
	}
}
