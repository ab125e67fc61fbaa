// Package terminal is how the commands of kvctl talk to people and scripts: text, tables, documents, flags, progress,
// errors and exit codes. It knows no cluster.
package terminal

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// Terminal is where a command reads and writes, and the format that it writes.
type Terminal struct {
	Stdin          io.Reader
	Stdout, Stderr io.Writer

	StdinIsTerminal, StdoutIsTerminal, StderrIsTerminal bool

	// Size returns the columns and rows of the terminal, 0 where they are not known.
	Size func() (columns, rows int)
	// Raw makes the terminal of stdin hand over each key when it is pressed, without showing it, until
	// restore is called. May be nil.
	Raw func() (restore func(), _ error)
	// Format is the value of --output.
	Format string
	// Yes is the value of --yes, for the commands that got the flag from AddYes.
	Yes bool
}

// The values of --output.
const (
	OutputTable = "table"
	OutputJSON  = "json"
	OutputYAML  = "yaml"
)

// Print writes the result of a command to stdout: doc as one document with -o json and -o yaml, else what
// people writes.
func (t *Terminal) Print(doc any, people func(w io.Writer)) error {
	w := bufio.NewWriter(t.Stdout)
	var err error
	switch t.Format {
	case OutputJSON:
		err = writeJSON(w, doc)
	case OutputYAML:
		err = WriteYAML(w, doc)
	default:
		people(w)
	}
	return WriteError(errors.Join(err, w.Flush()))
}

// writeJSON writes a document with indentation.
func writeJSON(w io.Writer, doc any) error {
	b, err := jsondoc.Marshal(doc)
	if err != nil {
		return err
	}
	enc := json.NewEncoder(w)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	return enc.Encode(json.RawMessage(b))
}

// PrintLine prints the result of a command that is a single line for people.
func (t *Terminal) PrintLine(doc any, format string, args ...any) error {
	return t.Print(doc, func(w io.Writer) { fmt.Fprintf(w, format+"\n", args...) })
}

// PrintList prints a list, for people as a table. If it is empty, a line on stderr says so.
func (t *Terminal) PrintList(docs []display.Object, tab *display.Table, none string) error {
	if len(docs) == 0 {
		t.Say(none)
		tab = &display.Table{}
	}
	return t.Print(docs, tab.Write)
}

// WriteError says that the output could not be written.
func WriteError(err error) error {
	if err != nil {
		return fmt.Errorf("cannot write the output: %w", err)
	}
	return nil
}

// Say writes a line to stderr.
func (t *Terminal) Say(line string) { fmt.Fprintln(t.Stderr, line) }

func (t *Terminal) Sayf(format string, args ...any) { t.Say(fmt.Sprintf(format, args...)) }

// Warn writes a line to stderr that begins with kvctl, as errors do.
func (t *Terminal) Warn(format string, args ...any) { t.Say("kvctl: " + fmt.Sprintf(format, args...)) }

// CanAsk reports whether a person sits at the terminal who can answer a question.
func (t *Terminal) CanAsk() bool { return t.StdinIsTerminal && t.StderrIsTerminal }

// AddYes adds the flag that answers the questions of Confirm to a command, and returns the command.
func (t *Terminal) AddYes(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().BoolVar(&t.Yes, "yes", false, "do not ask for confirmation")
	return cmd
}

// Confirm asks a question, and returns an error unless the answer is yes.
func (t *Terminal) Confirm(question string) error {
	if t.Yes {
		return nil
	}
	if !t.CanAsk() {
		return Usagef("--yes is missing: without a terminal nobody can be asked, and nothing was changed. The question is: %s",
			question)
	}
	answer, err := t.Ask("\n" + question + " [y/N] ")
	if answer = strings.ToLower(answer); answer != "y" && answer != "yes" {
		return errors.Join(errors.New("nothing was changed"), err)
	}
	return nil
}

// Ask returns the line that is typed after a question. The end of the input is an empty line.
func (t *Terminal) Ask(question string) (answer string, err error) {
	fmt.Fprint(t.Stderr, question)
	answer, err = bufio.NewReader(t.Stdin).ReadString('\n')
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return strings.TrimSpace(answer), err
}

// AskSecret is Ask for something that is not to be shown while it is typed.
func (t *Terminal) AskSecret(question string) (string, error) {
	if t.Raw == nil {
		return "", errors.New("this terminal would show what is typed: write it to stdin instead")
	}
	restore, err := t.Raw()
	if err != nil {
		return "", fmt.Errorf("this terminal would show what is typed: %w", err)
	}
	defer func() {
		restore()
		t.Say("")
	}()
	fmt.Fprint(t.Stderr, question)
	var typed []byte
	for key := make([]byte, 1); ; {
		n, err := t.Stdin.Read(key)
		if n == 0 {
			return "", errors.Join(errors.New("nothing was changed"), err)
		}
		switch key[0] {
		case '\r', '\n':
			return string(typed), nil
		case ctrlC, ctrlD:
			return "", InterruptedError{"interrupted; nothing was changed"}
		case ctrlU:
			typed = nil
		case backspace, deleteKey:
			_, size := utf8.DecodeLastRune(typed)
			typed = typed[:len(typed)-size]
		default:
			typed = append(typed, key[0])
		}
	}
}

// sayEvery is how often progress is reported where stderr is not a terminal.
const sayEvery = 5 * time.Second

// Follow shows the line of progress that poll returns until that is empty, poll fails, or ctx ends: in place
// on a terminal, else as a line now and then. said is when the last such line was written.
func (t *Terminal) Follow(ctx context.Context, every time.Duration, said time.Time, poll func() (progress string, _ error)) error {
	defer t.ShowProgress("")
	for {
		progress, err := poll()
		if err != nil || progress == "" {
			return err
		}
		t.ShowProgress(progress)
		if !t.StderrIsTerminal && time.Since(said) >= sayEvery {
			said = time.Now()
			t.Say(progress)
		}
		if !Sleep(ctx, every) {
			return ctx.Err()
		}
	}
}

// ShowProgress replaces the line of progress on a terminal; "" removes it.
func (t *Terminal) ShowProgress(line string) {
	if t.StderrIsTerminal {
		columns, _ := t.Size()
		fmt.Fprint(Unescaped(t.Stderr), ClearLine, display.Fitted(escape(line), columns-1)) // a full line would begin the next one
	}
}

// Sleep waits, and reports false when ctx ends meanwhile.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}
