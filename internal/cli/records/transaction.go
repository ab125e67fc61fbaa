package records

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"strconv"
	"strings"

	"github.com/google/shlex"
	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/bulk/input"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
)

func Transaction(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &terminal.RecordFlags{}
	cmd := &cobra.Command{
		Use:   "transaction [FILE]",
		Short: "Change several keys atomically",
		Long: `Reads operations from FILE or from stdin, one on each line, and applies them atomically: all or
none. The command prints a result for each operation. The namespace must be of the kind redis or
conditional (see kvctl namespace).

  put KEY VALUE [--ttl TIME]
  delete KEY
  incr KEY [NUMBER]
  append KEY TEXT
  check KEY

Each operation can have one of the conditions --if-absent, --if-present, --if-version VERSION and
--if-equals VALUE, or the bounds --if-at-least NUMBER and --if-at-most NUMBER. A check must have a
condition. All conditions are evaluated before anything is written. If one is not met, nothing is
written, and the exit code is 5.

Words are quoted as in a shell, and # begins a comment. A transaction can have up to 100 keys. Each
key may appear only once, except that a check of a key may precede its write.`,
		Example: `  kvctl transaction order.txt -n shop --trace
  printf 'incr account/zoe -30 --if-at-least 30\nincr account/bob 30\n' | kvctl transaction -n bank`,
		RunE: func(cmd *cobra.Command, args []string) error {
			lines, err := readOperations(term, append(args, "-")[0])
			if err != nil {
				return err
			}
			ctx := cmd.Context()
			c, err := cluster.OpenClient(ctx, cluster.Timeout)
			if err != nil {
				return err
			}
			defer c.Close()
			ops := topology.Convert(lines, func(l operationLine) client.Operation { return l.Operation })
			done, err := c.Commit(ctx, ops, f.Options()...)
			if e, ok := errors.AsType[*client.Error](err); ok && e.Key != nil {
				i, _ := strconv.Atoi(e.Details["operation"]) // it is a number if there is a key
				err = fmt.Errorf("line %d: %w", lines[i].number, err)
			}
			if err != nil {
				explainFailure(ctx, term, c, err)
				return err
			}
			doc, text := jsondoc.Committed(ops, done), describeResults(lines, done)
			if f.Trace {
				t := fetchTimeline(ctx, term, c, done.Receipt, view.OfWrite)
				if doc = append(doc, t.Doc()...); term.Format == terminal.OutputTable {
					t.WriteEvents(term.Stderr, done.Receipt.Coordinator)
				}
			}
			return term.Print(doc, func(w io.Writer) { fmt.Fprint(w, text) })
		},
	}
	f.AddNamespace(cmd)
	f.AddTrace(cmd)
	return cmd
}

// operationLine is a line of a transaction.
type operationLine struct {
	client.Operation
	verb   string
	number int
}

func describeResults(lines []operationLine, done client.Committed) string {
	var text strings.Builder
	for i, l := range lines {
		result := "version " + done.Receipt.Version.String()
		switch {
		case l.Check:
			result = "the condition was met"
		case l.Increment, l.Append:
			result = strconv.FormatInt(done.Numbers[i], 10)
		}
		fmt.Fprintf(&text, "%s %s: %s\n", l.verb, display.Shortened(l.Key, terminal.ShownValueBytes), result)
	}
	return text.String()
}

// maxOperationsBytes leaves room for quoting all bytes of a transaction.
const maxOperationsBytes = 3 * txn.MaxBytes

// readOperations reads a whole transaction, so that nothing is sent of one that has a mistake.
func readOperations(term *terminal.Terminal, file string) (lines []operationLine, _ error) {
	in := term.Stdin
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return nil, terminal.Usagef("cannot read the operations: %w", err)
		}
		defer f.Close()
		in = f
	} else if term.StdinIsTerminal {
		term.Say("type one operation on each line, and end with Ctrl-D")
	}
	text, err := input.Decode(bufio.NewReader(in), "")
	if err != nil {
		return nil, err
	}
	all, err := io.ReadAll(io.LimitReader(text, maxOperationsBytes+1))
	if err != nil {
		return nil, fmt.Errorf("cannot read the operations: %w", err)
	}
	if len(all) > maxOperationsBytes {
		return nil, terminal.Usagef("the operations are too long: a transaction can have %d MiB", txn.MaxBytes>>20)
	}
	for i, line := range bytes.Split(all, []byte("\n")) {
		l, err := parseOperation(line)
		if err != nil {
			return nil, terminal.Usagef("line %d: %w; nothing was written", i+1, err)
		}
		if l.number = i + 1; l.verb != "" {
			lines = append(lines, l)
		}
	}
	if len(lines) == 0 {
		return nil, terminal.Usagef("there are no operations: give lines such as put KEY VALUE in a file or on stdin")
	}
	return lines, nil
}

// operationUsage has the words of each operation.
var operationUsage = map[string]string{"put": "KEY VALUE", "delete": "KEY", "incr": "KEY [NUMBER]", "append": "KEY TEXT", "check": "KEY"}

// quoted matches what a backslash escapes, and texts in single and double quotes. escape matches the former within the latter.
var (
	quoted = regexp.MustCompile(`\\.|'[^']*'|"(\\.|[^"\\])*"`)
	escape = regexp.MustCompile(`\\.`)
)

// keepBackslashes doubles those that a shell keeps within double quotes, as in "C:\dir". Package shlex would drop them.
func keepBackslashes(line string) string {
	return quoted.ReplaceAllStringFunc(line, func(part string) string {
		if part[0] != '"' {
			return part
		}
		return escape.ReplaceAllStringFunc(part, func(e string) string {
			if strings.ContainsAny(e[1:], "\"\\$`") {
				return e
			}
			return `\` + e
		})
	})
}

// parseOperation returns no verb for a line without words.
func parseOperation(line []byte) (l operationLine, _ error) {
	if !bytes.Equal(bytes.ToValidUTF8(line, nil), line) { // the bytes would be replaced
		return l, errors.New("it is not valid UTF-8")
	}
	words, err := shlex.Split(keepBackslashes(string(line)))
	if err != nil {
		return l, errors.New("a quotation is not closed, or it ends with a backslash")
	}
	if len(words) == 0 {
		return l, nil
	}
	l.verb = cmp.Or(map[string]string{"del": "delete"}[words[0]], words[0])
	usage, known := operationUsage[l.verb]
	if !known {
		return l, fmt.Errorf("unknown operation %s: want put, delete, incr, append or check", display.Shortened([]byte(words[0]), terminal.ShownValueBytes))
	}
	var f terminal.RecordFlags
	args, err := f.ParseLine(words[1:], l.verb != "delete" && l.verb != "check")
	if err != nil {
		return l, err
	}
	if most := len(strings.Fields(usage)); len(args) > most || len(args) < most-strings.Count(usage, "[") {
		return l, fmt.Errorf("want %s %s, with quotes around words that have spaces", l.verb, usage)
	}
	l.Operation = client.Operation{
		Key: []byte(args[0]), TTL: f.TTL, If: f.Condition.Option(),
		Delete: l.verb == "delete", Check: l.verb == "check", Increment: l.verb == "incr", Append: l.verb == "append",
	}
	switch {
	case l.Check && l.If == nil:
		return l, errors.New("a check needs a condition, such as --if-absent, --if-equals VALUE or --if-at-least NUMBER")
	case l.Increment:
		if l.By, err = strconv.ParseInt(append(args, "1")[1], 10, 64); err != nil {
			return l, fmt.Errorf("NUMBER %q: want a whole number of at most 64 bits", args[1])
		}
	case len(args) == 2:
		l.Value = []byte(args[1])
	}
	return l, nil
}
