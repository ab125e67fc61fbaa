package records

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"iter"
	"math"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/console"
	"github.com/kvasirdb/kvasir/internal/cli/reach"
	"github.com/kvasirdb/kvasir/internal/core/spelling"
	"github.com/kvasirdb/kvasir/internal/gateway/document"
)

// terminalValue is how many bytes of a value are shown on a terminal.
const terminalValue = 200

// listFlags are the flags of commands that list records.
type listFlags struct {
	prefix, start, end string
	limit              int
	keysOnly           bool
}

func (f *listFlags) addBounds(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.prefix, "prefix", "", "only keys that begin with this")
	cmd.Flags().StringVar(&f.start, "start", "", "only keys from this one on")
	cmd.Flags().StringVar(&f.end, "end", "", "only keys before this one")
}

func (f *listFlags) addLimit(cmd *cobra.Command) {
	cmd.Flags().Var(console.CountFlag(&f.limit, 0, math.MaxInt), "limit", "number of records to list at most, 0 for all (default 0)")
	cmd.Flags().BoolVar(&f.keysOnly, "keys-only", false, "do not show the values")
}

func Scan(term *console.Terminal, cluster *reach.Connection) *cobra.Command {
	f := &console.RecordFlags{}
	var l listFlags
	cmd := &cobra.Command{
		Use:   "scan [PREFIX]",
		Short: "List records in key order",
		Long: `Lists records in key order, each on a line with its key, a tab and its value. Text that is not
printable is written as a quoted string, and long values are cut on a terminal. With PREFIX, only
keys that begin with it are listed; a * in PREFIX has no special meaning.

Each key is read with a quorum at some time during the scan; there is no snapshot of several keys.
--timeout applies to each page, not to the whole scan. To copy records elsewhere, use kvctl export.`,
		Example: `  kvctl scan
  kvctl scan user/ --limit 20
  kvctl scan --start m --end n --keys-only
  kvctl scan user/ -o json`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				if cmd.Flags().Changed("prefix") {
					return console.Usagef("PREFIX is given twice: as the argument %s and with --prefix %s",
						spelling.Quote(args[0]), spelling.Quote(l.prefix))
				}
				l.prefix = args[0]
			}
			if l.end != "" && l.start >= l.end {
				return console.Usagef("--end %s is not after --start %s, so there is no key between them", spelling.Quote(l.end), spelling.Quote(l.start))
			}
			c, err := cluster.OpenClient(cmd.Context(), cluster.Timeout)
			if err != nil {
				return err
			}
			defer c.Close()
			r := client.Range{
				Prefix: []byte(l.prefix), Start: []byte(l.start), End: []byte(l.end), Limit: l.limit, KeysOnly: l.keysOnly,
			}
			n, err := printRecords(term, c.Scan(cmd.Context(), r, f.Options()...), l.keysOnly)
			if n == 0 && err == nil && strings.HasSuffix(l.prefix, "*") {
				term.Warn("no key begins with %s; a * has no special meaning, so leave it out to list all keys with the prefix",
					spelling.Quote(l.prefix))
			}
			return err
		},
	}
	f.AddNamespace(cmd)
	f.AddRead(cmd)
	l.addBounds(cmd)
	l.addLimit(cmd)
	return cmd
}

// printRecords prints records as they arrive, and returns how many. It keeps no more than a page in memory.
func printRecords(term *console.Terminal, records iter.Seq2[client.Record, error], keysOnly bool) (n int, err error) {
	w := bufio.NewWriterSize(term.Stdout, 64<<10)
	for rec, rerr := range records {
		if err = rerr; err != nil {
			break
		}
		if term.Format == console.OutputTable {
			writeRecordLine(w, rec, keysOnly, term.StdoutIsTerminal)
		} else if err = writeRecordDoc(w, rec, keysOnly, n == 0, term.Format); err != nil {
			break
		}
		n++
	}
	switch {
	case term.Format == console.OutputTable || err != nil:
	case n == 0:
		w.WriteString("[]\n")
	case term.Format == console.OutputJSON:
		w.WriteString("\n]\n")
	}
	return n, errors.Join(err, console.WriteError(w.Flush()))
}

func writeRecordLine(w *bufio.Writer, rec client.Record, keysOnly, short bool) {
	w.WriteString(console.Quoted(rec.Key))
	switch {
	case keysOnly:
	case short:
		w.WriteString("\t" + console.Shortened(rec.Value, terminalValue))
	default:
		w.WriteString("\t" + console.Quoted(rec.Value))
	}
	w.WriteByte('\n') // Flush returns the first error
}

// writeRecordDoc writes a record as an element of one array.
func writeRecordDoc(w *bufio.Writer, rec client.Record, keysOnly, first bool, format string) error {
	d := document.Record(rec, keysOnly)
	if format == console.OutputYAML {
		return console.WriteYAML(w, []console.Object{d})
	}
	before := ",\n  "
	if first {
		before = "[\n  "
	}
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	err := enc.Encode(d)
	w.WriteString(before)
	w.Write(bytes.TrimSuffix(b.Bytes(), []byte("\n")))
	return err
}
