package terminal

import (
	"slices"
	"strings"
	"testing"
)

func TestEscapeControls(t *testing.T) {
	const legible = "a\t\"b\" \\n\nمی\u200cخواهم\u200f 👨\u200d👩\u200d👧 日本語 \ufffd\n"
	for text, want := range map[string]string{
		legible:                         legible,
		"\x1b]0;title\a\r\b\x00":        `\x1b]0;title\a\r\b\x00`,
		"\x7f\u0085\u009b\u202e\u2066":  `\u007f\u0085\u009b\u202e\u2066`,
		"\x9b\xff\xc2\x1b\xf0\x9f\x91.": `\x9b\xff\xc2\x1b\xf0\x9f\x91.`,
	} {
		for size := 1; size <= len(text); size++ { // a write may end within a character
			var screen, pipe strings.Builder
			term := &Terminal{Stdout: &pipe, Stderr: &screen, StderrIsTerminal: true}
			term.EscapeControls()
			for part := range slices.Chunk([]byte(text), size) {
				term.Stdout.Write(part)
				if n, err := term.Stderr.Write(part); n != len(part) || err != nil {
					t.Fatalf("a write of %d bytes returns %d, %v", len(part), n, err)
				}
			}
			if screen.String() != want || pipe.String() != text {
				t.Errorf("%q in writes of %d bytes: the terminal gets %q, and the pipe %q", text, size, screen.String(), pipe.String())
			}
		}
	}
}

func TestOnlyOwnSequencesReachTheTerminal(t *testing.T) {
	var out strings.Builder
	term := &Terminal{Stdout: &out, Stderr: &out, StdoutIsTerminal: true, StderrIsTerminal: true, Size: func() (int, int) { return 8, 5 }}
	term.EscapeControls()
	term.ShowProgress("\x1b[2Jlong")
	progress := StartProgress(term.Stderr, false, "importing", 0)
	progress.Say("line\r")
	progress.End()
	_, screen := term.OpenScreen(t.Context())
	if err := screen.Show([]byte("a\a\n\x1b[2Jlong\n")); err != nil {
		t.Fatal(err)
	}
	screen.Close()
	want := ClearLine + `\x1b[2…line\r` + "\n" + OtherScreen + Home + `a\a` + "\r\n" + `\x1b[2J…` + NormalScreen
	if out.String() != want {
		t.Errorf("the terminal gets %q, want %q", out.String(), want)
	}
}
