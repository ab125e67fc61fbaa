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
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
)

// ShownValueBytes is how many bytes of a value are shown on a terminal.
const ShownValueBytes = 200

// ListFlags are the flags of commands that list records.
type ListFlags struct {
	Prefix, Start, End string
	Limit              int
	KeysOnly           bool
}

func (f *ListFlags) AddBounds(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.Prefix, "prefix", "", "only keys that begin with this")
	cmd.Flags().StringVar(&f.Start, "start", "", "only keys from this one on")
	cmd.Flags().StringVar(&f.End, "end", "", "only keys before this one")
}

func (f *ListFlags) AddLimit(cmd *cobra.Command) {
	cmd.Flags().Var(terminal.CountFlag(&f.Limit, 0, math.MaxInt), "limit", "number of records to list at most, 0 for all (default 0)")
	cmd.Flags().BoolVar(&f.KeysOnly, "keys-only", false, "do not show the values")
}

func Scan(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &terminal.RecordFlags{}
	var l ListFlags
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
					return terminal.Usagef("PREFIX is given twice: as the argument %s and with --prefix %s",
						parse.Quote(args[0]), parse.Quote(l.Prefix))
				}
				l.Prefix = args[0]
			}
			if l.End != "" && l.Start >= l.End {
				return terminal.Usagef("--end %s is not after --start %s, so there is no key between them", parse.Quote(l.End), parse.Quote(l.Start))
			}
			c, err := cluster.OpenClient(cmd.Context(), cluster.Timeout)
			if err != nil {
				return err
			}
			defer c.Close()
			r := client.Range{
				Prefix: []byte(l.Prefix), Start: []byte(l.Start), End: []byte(l.End), Limit: l.Limit, KeysOnly: l.KeysOnly,
			}
			n, err := PrintRecords(term, c.Scan(cmd.Context(), r, f.Options()...), l.KeysOnly)
			if n == 0 && err == nil && strings.HasSuffix(l.Prefix, "*") {
				term.Warn("no key begins with %s; a * has no special meaning, so leave it out to list all keys with the prefix",
					parse.Quote(l.Prefix))
			}
			return err
		},
	}
	f.AddNamespace(cmd)
	f.AddRead(cmd)
	l.AddBounds(cmd)
	l.AddLimit(cmd)
	return cmd
}

// PrintRecords prints records as they arrive, and returns how many. It keeps no more than a page in memory.
func PrintRecords(term *terminal.Terminal, records iter.Seq2[client.Record, error], keysOnly bool) (n int, err error) {
	w := bufio.NewWriterSize(term.Stdout, 64<<10)
	for rec, rerr := range records {
		if err = rerr; err != nil {
			break
		}
		if term.Format == terminal.OutputTable {
			writeRecordLine(w, rec, keysOnly, term.StdoutIsTerminal)
		} else if err = writeRecordDoc(w, rec, keysOnly, n == 0, term.Format); err != nil {
			break
		}
		n++
	}
	switch {
	case term.Format == terminal.OutputTable || err != nil:
	case n == 0:
		w.WriteString("[]\n")
	case term.Format == terminal.OutputJSON:
		w.WriteString("\n]\n")
	}
	return n, errors.Join(err, terminal.WriteError(w.Flush()))
}

func writeRecordLine(w *bufio.Writer, rec client.Record, keysOnly, short bool) {
	w.WriteString(terminal.Quoted(rec.Key))
	switch {
	case keysOnly:
	case short:
		w.WriteString("\t" + terminal.Shortened(rec.Value, ShownValueBytes))
	default:
		w.WriteString("\t" + terminal.Quoted(rec.Value))
	}
	w.WriteByte('\n') // Flush returns the first error
}

// writeRecordDoc writes a record as an element of one array.
func writeRecordDoc(w *bufio.Writer, rec client.Record, keysOnly, first bool, format string) error {
	d := jsondoc.Record(rec, keysOnly)
	if format == terminal.OutputYAML {
		return terminal.WriteYAML(w, []terminal.Object{d})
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
