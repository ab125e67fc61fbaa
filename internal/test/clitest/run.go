package clitest

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
)

// File writes an input file.
func File(t *testing.T, content string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "rows")
	if err := os.WriteFile(name, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

// SaveContext adds a context to the file in a directory and makes it the current one.
func SaveContext(t *testing.T, dir, name string, c connect.Context) {
	t.Helper()
	err := connect.ConfigDir(dir).ChangeContexts(func(all *connect.Contexts) error {
		all.ByName[name], all.Current = c, name
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func Decode(t *testing.T, text string) map[string]any {
	t.Helper()
	var out map[string]any
	if err := json.Unmarshal([]byte(text), &out); err != nil {
		t.Fatalf("%v in %s", err, text)
	}
	return out
}
