package records

import (
	"context"
	"errors"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// valueFlags are where put takes the value from, if not from an argument.
type valueFlags struct{ file, text string }

// value returns the value to put.
//
// A VALUE of - is a text where it cannot mean stdin, as on a terminal. A line on stderr then says what was stored.
func (f *valueFlags) value(term *terminal.Terminal, cmd *cobra.Command, args []string) ([]byte, error) {
	fromFile, asText := cmd.Flags().Changed("file"), cmd.Flags().Changed("value")
	switch {
	case fromFile && asText:
		return nil, terminal.Usagef("--file cannot be combined with --value")
	case fromFile && len(args) > 1:
		return nil, terminal.Usagef("VALUE cannot be combined with --file")
	case asText && len(args) > 1:
		return nil, terminal.Usagef("VALUE is given twice: as an argument and with --value")
	case asText:
		return []byte(f.text), nil
	case fromFile && f.file == "-":
		return readStdin(cmd.Context(), term)
	case fromFile:
		return readValue(f.file, "--file")
	case len(args) < 2:
		return pipedValue(cmd.Context(), term, "VALUE is missing: give it after KEY, on stdin, or in a file with --file")
	}
	text, dash := args[1], cmd.ArgsLenAtDash()
	path, isPath := strings.CutPrefix(text, "@")
	switch {
	case dash == 0 || dash == 1: // it comes after --
	case text == "-" && stdinIsBegun(term):
		term.Warn("the string - is stored, because stdin is a file that was read in part, as in a loop over its lines; " +
			"--value - stores it without this message")
	case text == "-" && !term.StdinIsTerminal:
		return pipedValue(cmd.Context(), term, "stdin is empty, and VALUE - stands for its content: "+
			"to store an empty value use '', and to store the string - use --value -")
	case text == "-":
		term.Warn("the string - is stored, because stdin is a terminal; --value - stores it without this message")
	case isPath && path != "":
		info, err := os.Stat(path)
		if err != nil || info.IsDir() {
			return nil, terminal.Usagef("cannot find the file %s: correct its name after @, or store the string itself with --value %s",
				parse.Quote(path), parse.ShellWord(text))
		}
		return readValue(path, "VALUE")
	}
	return []byte(text), nil
}

// pipedValue reads stdin if somebody has put something there, and fails with the text missing otherwise. An empty
// file is an empty value. A pipe without a byte is not: its producer failed, or a scheduled job has no input.
func pipedValue(ctx context.Context, term *terminal.Terminal, missing string) ([]byte, error) {
	if term.StdinIsTerminal || stdinIsBegun(term) {
		return nil, terminal.Usagef("%s", missing)
	}
	value, err := readStdin(ctx, term)
	if err == nil && len(value) == 0 && !isFile(term.Stdin) {
		return nil, terminal.Usagef("%s", missing)
	}
	return value, err
}

// stdinIsBegun reports whether stdin is a file that was read in part. It is then the input of a loop, such as
// while read k v; do kvctl put "$k" "$v"; done < pairs.txt, and reading the rest of it as one value would lose all
// other lines.
func stdinIsBegun(term *terminal.Terminal) bool {
	f, ok := term.Stdin.(*os.File)
	if !ok || !isFile(f) {
		return false
	}
	at, err := f.Seek(0, io.SeekCurrent)
	return err == nil && at > 0
}

func isFile(in io.Reader) bool {
	f, ok := in.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode().IsRegular()
}

// stdinNoticeDelay is how long stdin may deliver nothing before people are told what the command waits for.
const stdinNoticeDelay = 2 * time.Second

// readStdin reads a value from stdin until its end or the end of ctx. A read cannot be interrupted: its goroutine
// then ends with the process.
func readStdin(ctx context.Context, term *terminal.Terminal) ([]byte, error) {
	type input struct {
		value []byte
		err   error
	}
	read := make(chan input, 1)
	go func() {
		value, err := readLimited(term.Stdin, "stdin")
		read <- input{value, err}
	}()
	late := time.NewTimer(stdinNoticeDelay)
	defer late.Stop()
	for {
		select {
		case in := <-read:
			return in.value, in.err
		case <-late.C:
			if term.StderrIsTerminal {
				term.Warn("reading the value from stdin")
			}
		case <-ctx.Done():
			return nil, errors.New("interrupted before stdin ended; nothing was stored")
		}
	}
}

// readValue reads the file that a flag or an argument, called name, names.
func readValue(path, name string) ([]byte, error) {
	in, err := os.Open(path)
	if err != nil {
		return nil, terminal.Usagef("%s: %w", name, err)
	}
	defer in.Close()
	return readLimited(in, name+" "+path)
}

func readLimited(in io.Reader, name string) ([]byte, error) {
	value, err := io.ReadAll(io.LimitReader(in, topology.HardMaxValue+1))
	if err != nil {
		return nil, terminal.Usagef("%s: %w", name, err)
	}
	if len(value) > topology.HardMaxValue {
		return nil, terminal.Usagef("%s: the value is larger than %s, the highest limit that a cluster can have", name, display.SizeText(topology.HardMaxValue))
	}
	return value, nil
}
