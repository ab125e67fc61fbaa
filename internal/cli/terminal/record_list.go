package terminal

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"iter"
	"math"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/present/display"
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
	cmd.Flags().Var(CountFlag(&f.Limit, 0, math.MaxInt), "limit", "number of records to list at most, 0 for all (default 0)")
	cmd.Flags().BoolVar(&f.KeysOnly, "keys-only", false, "do not show the values")
}

// PrintRecords prints records as they arrive, and returns how many. It keeps no more than a page in memory.
func PrintRecords(term *Terminal, records iter.Seq2[client.Record, error], keysOnly bool) (n int, err error) {
	w := bufio.NewWriterSize(term.Stdout, 64<<10)
	expiring := false
	for rec, rerr := range records {
		if err = rerr; err != nil {
			break
		}
		if term.Format == OutputTable {
			writeRecordLine(w, rec, keysOnly, term.StdoutIsTerminal)
			expiring = expiring || !rec.ExpiresAt.IsZero()
		} else if err = writeRecordDoc(w, rec, keysOnly, n == 0, term.Format); err != nil {
			break
		}
		n++
	}
	if expiring && !keysOnly && !term.StdoutIsTerminal {
		defer term.Warn("these lines do not say when records expire: to copy records, use kvctl export --format jsonl")
	}
	switch {
	case term.Format == OutputTable || err != nil:
	case n == 0:
		w.WriteString("[]\n")
	case term.Format == OutputJSON:
		w.WriteString("\n]\n")
	}
	return n, errors.Join(err, WriteError(w.Flush()))
}

func writeRecordLine(w *bufio.Writer, rec client.Record, keysOnly, short bool) {
	w.WriteString(display.Quoted(rec.Key))
	switch {
	case keysOnly:
	case short:
		w.WriteString("\t" + display.Shortened(rec.Value, ShownValueBytes))
	default:
		w.WriteString("\t" + display.Quoted(rec.Value))
	}
	w.WriteByte('\n') // Flush returns the first error
}

// writeRecordDoc writes a record as an element of one array.
func writeRecordDoc(w *bufio.Writer, rec client.Record, keysOnly, first bool, format string) error {
	d := jsondoc.Record(rec, keysOnly)
	if format == OutputYAML {
		return WriteYAML(w, []display.Object{d})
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
