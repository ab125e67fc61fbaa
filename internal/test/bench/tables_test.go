package bench_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// tables collects what a measurement has found. A tab ends each cell. A table begins with its header row, after an empty line.
type tables struct{ strings.Builder }

// String returns the tables as Markdown, which is what measured.sh keeps.
func (t *tables) String() string {
	var out strings.Builder
	for table := range strings.SplitSeq(strings.Trim(t.Builder.String(), "\n"), "\n\n") {
		out.WriteString("\n")
		for i, row := range strings.Split(table, "\n") {
			fmt.Fprintf(&out, "| %s\n", strings.TrimSuffix(strings.ReplaceAll(row, "\t", " | "), " "))
			if i == 0 {
				fmt.Fprintf(&out, "|%s\n", strings.Repeat(" --- |", strings.Count(row, "\t")))
			}
		}
	}
	return out.String()
}

// The page of a measurement has the tables that it has logged, and stays as it is if there are none.
func TestMeasuredPage(t *testing.T) {
	script, err := filepath.Abs("measured.sh")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := os.MkdirAll(filepath.Join(dir, "docs/internals/measured"), 0o700); err != nil {
		t.Fatal(err)
	}
	measure := func(output string) error {
		cmd := exec.Command("sh", script, "bench-x", "printf", "%s", "=== RUN   TestX\n    x_test.go:1: "+output+"PASS\n")
		cmd.Dir = dir
		return cmd.Run()
	}
	w := &tables{}
	fmt.Fprint(w, "\nwhat\tµs\t\nput\t7\t\n\nratio\t\n1.5\t\n")
	if err := measure(w.String()); err != nil {
		t.Fatal(err)
	}
	if measure("no figures\n") == nil {
		t.Error("a measurement without a table succeeds")
	}
	page, err := os.ReadFile(filepath.Join(dir, "docs/internals/measured/bench-x.md"))
	if want := ".\n\n| what | µs |\n| --- | --- |\n| put | 7 |\n\n| ratio |\n| --- |\n| 1.5 |\n"; err != nil || !strings.HasSuffix(string(page), want) {
		t.Errorf("the page is %q, %v; want it to end with %q", page, err, want)
	}
}
