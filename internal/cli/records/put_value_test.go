package records_test

import (
	"context"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

func TestPutValue(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testPutValue)
}

func testPutValue(t *testing.T, f *clitest.Cluster) {
	t.Chdir(t.TempDir())
	for name, content := range map[string]string{"photo.jpg": "\xff\xd8 picture\n", "empty": ""} {
		if err := os.WriteFile(name, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Mkdir("dir", 0o700); err != nil {
		t.Fatal(err)
	}
	empty, err := os.Open("empty")
	if err != nil {
		t.Fatal(err)
	}
	defer empty.Close()
	null, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer null.Close()
	begun, err := os.Open("photo.jpg")
	if err != nil {
		t.Fatal(err)
	}
	defer begun.Close()
	if _, err := begun.Seek(3, io.SeekStart); err != nil {
		t.Fatal(err)
	}
	piped := func(text string) func(*cli.App) { return func(a *cli.App) { a.Stdin = strings.NewReader(text) } }
	from := func(in io.Reader) func(*cli.App) { return func(a *cli.App) { a.Stdin = in } }
	terminal := func(a *cli.App) { a.InTerminal = true }
	for _, tc := range []struct {
		name   string
		change func(*cli.App)
		args   []string
		want   string // the value stored
		note   string // on stderr
	}{
		{"stdin by a dash", piped("hi\n"), []string{"-"}, "hi\n", ""},
		{"stdin without a value", piped("hi\n"), nil, "hi\n", ""},
		{"an empty file on stdin", from(empty), []string{"-"}, "", ""},
		{"an empty file on stdin without a value", from(empty), nil, "", ""},
		{"a dash on a terminal", terminal, []string{"-"}, "-", "the string - is stored, because"},
		{"a dash in a loop over a file", from(begun), []string{"-"}, "-", "the string - is stored, because"},
		{"a dash after two", piped("hi"), []string{"--", "-"}, "-", ""},
		{"a negative number", piped("hi"), []string{"--", "-5"}, "-5", ""},
		{"a dash with --value", piped("hi"), []string{"--value", "-"}, "-", ""},
		{"a file", piped(""), []string{"@photo.jpg"}, "\xff\xd8 picture\n", ""},
		{"an empty file", piped(""), []string{"@empty"}, "", ""},
		{"an at sign", piped(""), []string{"@"}, "@", ""},
		{"a file's name after two dashes", piped(""), []string{"--", "@photo.jpg"}, "@photo.jpg", ""},
		{"a file's name with --value", piped(""), []string{"--value=@photo.jpg"}, "@photo.jpg", ""},
		{"nothing", piped("hi"), []string{""}, "", ""},
		{"nothing with --value", piped("hi"), []string{"--value", ""}, "", ""},
	} {
		f.Run("put", "k", "before").Want(t, 0)
		r := f.RunWith(tc.change, append([]string{"put", "k"}, tc.args...)...).Want(t, 0, tc.note)
		if got := f.Run("get", "k").Want(t, 0).Stdout; got != tc.want || tc.note == "" && r.Stderr != "" {
			t.Errorf("%s: %q is stored, want %q; stderr %q", tc.name, got, tc.want, r.Stderr)
		}
	}
	f.Run("put", "k", "before").Want(t, 0)
	for _, tc := range []struct {
		change func(*cli.App)
		args   []string
		want   string
	}{
		{piped(""), []string{"-"}, "stdin is empty"},
		{from(null), []string{"-"}, "stdin is empty"},
		{from(null), nil, "VALUE is missing"},
		{from(begun), nil, "VALUE is missing"},
		{piped(""), []string{"@zoe"}, `cannot find the file "zoe": correct its name after @, or store the string itself with --value @zoe`},
		{piped(""), []string{"@dir"}, `cannot find the file "dir"`},
		{terminal, nil, "VALUE is missing"},
		{piped(""), []string{"v", "--value", "w"}, "VALUE is given twice"},
		{piped(""), []string{"--file", "empty", "--value", "w"}, "--file cannot be combined with --value"},
		{piped(""), []string{"hello", "world"}, `unexpected argument "world": a VALUE with spaces needs quotes`},
		{piped(""), []string{"-5"}, "needs -- before it"},
		{from(io.LimitReader(zeros{}, 1<<30)), []string{"-"}, "stdin: the value is larger than"},
	} {
		f.RunWith(tc.change, append([]string{"put", "k"}, tc.args...)...).Want(t, 2, tc.want)
		if got := f.Run("get", "k").Want(t, 0).Stdout; got != "before" {
			t.Errorf("%q stored %q", tc.args, got)
		}
	}
}

type zeros struct{}

func (zeros) Read(b []byte) (int, error) { clear(b); return len(b), nil }

// TestPutIsInterrupted: stdin that never ends does not keep kvctl from ending.
func TestPutIsInterrupted(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testPutIsInterrupted)
}

func testPutIsInterrupted(t *testing.T, f *clitest.Cluster) {
	in, out := io.Pipe()
	defer out.Close()
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		out.Write([]byte("half")) // returns once it has been read
		cancel()
	}()
	f.RunIn(ctx, func(a *cli.App) { a.Stdin = in }, "put", "k", "-").Want(t, 1, "nothing was stored")
	f.Run("get", "k").Want(t, 3)
}
