package clitest

import (
	"bytes"
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
)

// Ran is what came of a run of kvctl.
type Ran struct {
	Stdout, Stderr string
	Code           int
}

// Run runs kvctl without any surroundings but those that change gives.
func Run(t *testing.T, change func(*cli.App), args ...string) Ran {
	t.Helper()
	return RunIn(context.Background(), t, change, args...)
}

// RunIn is Run under a context.
func RunIn(ctx context.Context, t *testing.T, change func(*cli.App), args ...string) Ran {
	t.Helper()
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	var stdout, stderr bytes.Buffer
	a := &cli.App{
		Stdin: strings.NewReader(""), Stdout: &stdout, Stderr: &stderr, Getenv: func(string) string { return "" },
		ConfigDir: filepath.Join(t.TempDir(), "kvasir"), Software: "v0-test",
	}
	change(a)
	code := a.Run(ctx, args)
	return Ran{stdout.String(), stderr.String(), code}
}

// Want fails the test unless a run ended with a code, and its output has all texts.
func (r Ran) Want(t *testing.T, code int, texts ...string) Ran {
	t.Helper()
	if r.Code != code {
		t.Fatalf("exit code %d, want %d\nstdout: %s\nstderr: %s", r.Code, code, r.Stdout, r.Stderr)
	}
	for _, text := range texts {
		if !strings.Contains(r.Stdout+r.Stderr, text) {
			t.Errorf("%q is missing in\nstdout: %s\nstderr: %s", text, r.Stdout, r.Stderr)
		}
	}
	return r
}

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
