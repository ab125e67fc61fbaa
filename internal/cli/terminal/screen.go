package terminal

import (
	"context"
	"fmt"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// Sequences that control a terminal. The other screen leaves what was shown before untouched.
const (
	OtherScreen  = "\x1b[?1049h\x1b[?25l" // without a cursor
	NormalScreen = "\x1b[?25h\x1b[?1049l"
	// Home moves to the top left corner and clears the terminal.
	Home = "\x1b[H\x1b[2J"
	// ClearLine returns to the start of the line and clears it.
	ClearLine = "\r\x1b[K"
)

// Bytes that a terminal sends for keys when it hands over each of them.
const (
	ctrlC     = 3
	ctrlD     = 4
	backspace = 8
	ctrlU     = 21
	deleteKey = 127
)

// Screen shows pages on a terminal until somebody has seen enough.
type Screen struct {
	term    *Terminal
	quit    context.CancelFunc
	restore func()
}

// OpenScreen takes over the terminal, until Close is called. The context that it returns ends when q or Ctrl-C
// is pressed.
func (t *Terminal) OpenScreen(ctx context.Context) (context.Context, *Screen) {
	ctx, quit := context.WithCancel(ctx)
	s := &Screen{term: t, quit: quit, restore: func() {}}
	if t.StdinIsTerminal && t.Raw != nil {
		if restore, err := t.Raw(); err == nil { // else only signals end it
			s.restore = restore
			go s.readKeys() // ends with the process, because reading a terminal cannot be interrupted
		}
	}
	fmt.Fprint(Unescaped(t.Stdout), OtherScreen)
	return ctx, s
}

func (s *Screen) readKeys() {
	key := make([]byte, 1)
	for {
		n, err := s.term.Stdin.Read(key)
		if n == 1 && (key[0] == 'q' || key[0] == 'Q' || key[0] == ctrlC) {
			s.quit()
			return
		}
		if err != nil {
			return
		}
	}
}

// Close leaves the terminal as it was.
func (s *Screen) Close() {
	s.quit()
	fmt.Fprint(Unescaped(s.term.Stdout), NormalScreen)
	s.restore()
}

// Show replaces the content of the screen with as much of a page as fits.
func (s *Screen) Show(page []byte) error {
	columns, rows := s.term.Size()
	lines := strings.Split(strings.TrimRight(escape(string(page)), "\n"), "\n")
	if rows > 1 && len(lines) > rows {
		lines = append(lines[:rows-1], fmt.Sprintf("... %d more lines", len(lines)-rows+1))
	}
	lines = topology.Convert(lines, func(line string) string { return display.Fitted(line, columns) })
	_, err := fmt.Fprint(Unescaped(s.term.Stdout), Home+strings.Join(lines, "\r\n")) // the terminal itself does not return to the first column now
	return WriteError(err)
}
