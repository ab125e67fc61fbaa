package importexport

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/bulk/rows"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/reports"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// exportFlags are the flags of an export.
type exportFlags struct {
	reports.ReportFlags
	// format is empty for parquet.
	format rows.Format
	// columns is set if the records themselves decide how they are written.
	columns   bool
	keyColumn string
	// header is the header row that is written first.
	header string
	// spread writes a value that is itself a row as its columns, expires adds a column.
	spread, expires bool
	// verbatim leaves formulas as they are.
	verbatim bool
	// dropExpiries is set by --expires=false.
	dropExpiries bool
	// parquet is set for that format, text if it has columns of text.
	parquet, text bool
	// fields is set if a Parquet file has columns for the fields of JSON objects.
	fields bool
	filter reports.Filter
	// reporting is set if the records come from the reporting nodes.
	reporting bool
	// usuallyExpire is set if the namespace has a default time to live.
	usuallyExpire bool
}

func Export(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &exportFlags{}
	var format, from, valueAs string
	var redis redisFlags
	cmd := &cobra.Command{
		Use:   "export [REDIS]",
		Short: "Export records to a file or into a Redis server",
		Long: `Writes the records of a namespace to stdout as rows, in key order. Importing the rows again creates
the same records, except for JSON objects that are written as columns. --timeout applies to each
request (default 30s).

Without --format, the command writes the columns that the records were imported from: the cells of
rows, or the fields of JSON objects under a header row. The first 1000 records determine the
columns. Later records that do not have these columns are reported, and the exit code is 1.

jsonl and parquet can represent all values, and jsonl also Redis collections. Records that the
format cannot represent are reported, and the exit code is 1.

csv has two columns, the key and the value, in quotes if necessary. A value can itself be a row,
because kvctl import joins several columns into one value. Such a value is written as its columns if
you pass --value-as row, or a --header of more than two names. tsv has the key, and the value
unchanged.

Spreadsheets run a cell that begins with =, +, - or @ as a formula. So in csv and tsv such a cell,
unless it is a negative number, gets an apostrophe and an invisible character (U+2060) in front.
kvctl import removes both. For other applications, such as a database, --verbatim leaves them out.

--header is a header row to write first, because kvctl import does not store the header.
--key-column can then name one of its columns. If a value is a JSON object, each field is written in
the column of the same name. If the header uses semicolons, as many spreadsheets do, all rows use
them.

parquet has the columns key, value, written and expires, and a typed column for each field of JSON
objects. To find the types, the command passes the records through a temporary file. --fields=false
leaves the typed columns out.

jsonl (expires_at) and parquet (expires) include the time at which a record expires, and so does csv
with --expires. If records expire and the output does not say when, the exit code is 1, unless you
pass --expires=false.

--where selects records as in kvctl report, with or without reporting nodes. --from reporting reads
from the reporting nodes, so that the export does not slow down reads and writes. See kvctl report.

The export of a namespace of the kind redis or conditional is a consistent snapshot. It contains
whole transactions, and every write that was acknowledged before it began. The command prints the
snapshot's timestamp, which you can pass to further reads with --snapshot.

To export into a Redis server, pass its address, written as for kvctl import. The keys keep their
databases, types and expiry times. --follow keeps Redis in sync with the namespace: to switch over
to Redis, stop the writers and press Ctrl-C. With --follow, each change copies its whole key again.`,
		Example: `  kvctl export > people.csv
  kvctl export --format tsv --key-column 1 > packages.tsv
  kvctl export --format csv --header key,value > records.csv
  kvctl export --format csv --key-column email --header "$(head -1 people.csv)"
  kvctl export --format jsonl -n archive --prefix 2026/ | gzip > archive.jsonl.gz
  kvctl export --from reporting --format parquet -n orders > orders.parquet
  kvctl export --format parquet -n orders --where 'month(created) == 2026-01' > january.parquet
  kvctl export redis://localhost:6379 -n redis --replace --follow`,
		RunE: func(cmd *cobra.Command, args []string) error {
			switch i := slices.IndexFunc(forRows, cmd.Flags().Changed); {
			case len(args) > 0 && !anyAddress.MatchString(args[0]):
				return terminal.Usagef("the argument is the address of a Redis server: to write a file, use kvctl export > %s", parse.ShellWord(args[0]))
			case len(args) > 0 && i >= 0:
				return terminal.Usagef("--%s cannot be used with a Redis", forRows[i])
			case len(args) > 0:
				return exportToRedis(cmd.Context(), term, cluster, args[0], f.Namespace, redis, connect.BulkTimeoutOf(cluster, cmd))
			case redis != redisFlags{}:
				return terminal.Usagef("--replace, --follow and the flags that begin with --redis need the address of a Redis server")
			}
			if err := f.complete(cmd, format, from, valueAs); err != nil {
				return err
			}
			if f.parquet && term.StdoutIsTerminal {
				return terminal.Usagef("--format parquet cannot be shown on a terminal: redirect the output to a file (> records.parquet)")
			}
			out, err := exportTo(term, cmd, f)
			if err != nil {
				return err
			}
			return exportRecords(cmd.Context(), term, cluster, f, out, connect.BulkTimeoutOf(cluster, cmd))
		},
	}
	f.AddNamespace(cmd)
	f.AddRead(cmd)
	f.AddSnapshots(cmd)
	l := cmd.Flags()
	l.StringVar(&format, "format", "",
		"tsv, csv, jsonl or parquet (default: the columns that were imported, as csv, or as tsv if tabs separated them)")
	l.StringVar(&from, "from", "nodes", "where to read: nodes (with quorum reads) or reporting (the reporting nodes)")
	l.StringVar(&f.keyColumn, "key-column", "1", keyColumnWords)
	l.StringVar(&f.header, "header", "", "header row of tsv or csv to write first")
	l.BoolVar(&f.verbatim, "verbatim", false, "with csv and tsv: do not mark cells as text that a spreadsheet would run as formulas")
	l.StringVar(&valueAs, "value-as", "", "with csv: text writes the value as one column, row as the columns that it contains "+
		"(default: depends on --header and --key-column)")
	l.BoolVar(&f.expires, "expires", false, "with csv: add a column with the time at which each record expires; false: csv and tsv may leave it out")
	l.BoolVar(&f.text, "text", false, "with parquet: string columns instead of bytes; records that are not UTF-8 are refused")
	l.BoolVar(&f.fields, "fields", true, "with parquet: add a typed column for each field of JSON objects")
	l.StringVar(&f.Prefix, "prefix", "", "only keys that begin with this")
	f.AddWhere(cmd)
	f.AddStaleness(cmd)
	redis.add(cmd)
	l.BoolVar(&redis.replace, "replace", false, "when exporting into Redis: delete all other keys there")
	l.BoolVar(&redis.follow, "follow", false, "keep a Redis server in sync with the namespace, until Ctrl-C")
	return cmd
}

// forRows are the flags that have no meaning for an export into a Redis.
var forRows = strings.Fields("format from key-column header value-as expires verbatim text fields prefix where time-zone snapshot no-snapshot max-staleness r read-repair")

// complete reads the flags that are words, and refuses flags that contradict each other.
func (f *exportFlags) complete(cmd *cobra.Command, format, from, valueAs string) (err error) {
	if f.filter, err = f.Filter(); err != nil {
		return err
	}
	changed := cmd.Flags().Changed
	f.parquet, f.reporting = format == "parquet", from == "reporting"
	f.dropExpiries = changed("expires") && !f.expires
	switch {
	case from != "nodes" && from != "reporting":
		return terminal.Usagef("--from %q: want nodes or reporting", from)
	case f.reporting && (changed("r") || changed("read-repair")):
		return terminal.Usagef("-r and --read-repair cannot be combined with --from reporting, which reads no quorum")
	case !f.reporting && changed("max-staleness"):
		return terminal.Usagef("--max-staleness needs --from reporting")
	case f.parquet && (changed("header") || changed("key-column")):
		return terminal.Usagef("--header and --key-column cannot be combined with --format parquet")
	case f.verbatim && (f.parquet || format == "jsonl"):
		return terminal.Usagef("--verbatim needs --format csv or tsv")
	case !f.parquet && f.text:
		return terminal.Usagef("--text needs --format parquet")
	case !f.parquet && changed("fields"):
		return terminal.Usagef("--fields needs --format parquet")
	case format != "csv" && format != "" && (valueAs != "" || f.expires):
		return terminal.Usagef("--value-as and --expires need --format csv")
	case valueAs != "" && valueAs != "text" && valueAs != "row":
		return terminal.Usagef("--value-as %q: want text or row", valueAs)
	case f.parquet:
		return nil
	case format == "":
		format, f.columns = "csv", !changed("header") && !changed("key-column") && valueAs == ""
	}
	if f.format = rows.Format(format); f.format != rows.TSV && f.format != rows.CSV && f.format != rows.JSONL {
		return terminal.Usagef("--format %q: want tsv, csv, jsonl or parquet", format)
	}
	f.spread = valueAs == "row"
	return nil
}

// destination receives the records of an export. If add returns a refusal, the export continues without the record.
// An export that ends early leaves an invalid file, if the format makes that possible.
type destination interface {
	add(client.Record) error
	end(complete bool) error
	// remark returns what the user should know about the file, or "".
	remark() string
}

// refusal says why a format cannot represent a record.
type refusal struct{ error }

// exportTo returns the destination of an export.
func exportTo(term *terminal.Terminal, cmd *cobra.Command, f *exportFlags) (destination, error) {
	w := bufio.NewWriterSize(term.Stdout, 256<<10)
	if f.parquet {
		return newParquetFile(w, f), nil
	}
	changed := cmd.Flags().Changed
	switch {
	case f.format == rows.JSONL && changed("header"):
		return nil, terminal.Usagef("--header cannot be combined with --format jsonl")
	case f.format == rows.JSONL && changed("key-column"):
		term.Warn("--key-column has no effect with jsonl, whose rows name their key")
	}
	out := &rowsFile{flags: f, w: w, table: rows.Spreadsheet{Format: f.format, Spread: f.spread, Expires: f.expires, Verbatim: f.verbatim}}
	if f.format == rows.JSONL {
		return out, nil
	}
	var names rows.Header
	if changed("header") {
		var err error
		if names, out.table.Separator, err = rows.ReadHeader(f.header, f.format); err != nil {
			return nil, terminal.Usagef("--header: %w", err)
		}
		header := strings.TrimSuffix(f.header, "\r") // $(head -1 FILE) keeps it
		w.WriteString(out.table.MarkHeader(header, names))
		w.WriteByte('\n') // a failure is returned when it ends
	}
	column := 1 // without the flag it is the first one, even if another one has the name 1
	if changed("key-column") {
		var err error
		if column, err = names.Column(f.keyColumn); err != nil {
			return nil, terminal.Usagef("--key-column %q: %w", f.keyColumn, err)
		}
	}
	out.table.KeyColumn = column
	if f.expires && len(names) > 1 {
		names = names[:len(names)-1] // the last one is that of the expiry
	}
	out.table.Names = names
	valueColumns := len(names) - 1
	if !changed("value-as") && (column > 2 || valueColumns > 1) {
		out.table.Spread = true
	}
	return out, nil
}

// rowsFile writes records as rows of text.
type rowsFile struct {
	table rows.Spreadsheet
	w     *bufio.Writer
	row   []byte
	flags *exportFlags
	// expiring counts records that expire although the rows do not say so, notText those that are not UTF-8 or contain NUL,
	// which kvctl import only accepts with a flag.
	// lasting counts records that never expire, against the default of their namespace, if the rows do not say that either.
	expiring, notText, lasting int64
}

func (r *rowsFile) add(rec client.Record) error { return r.write(r.recordOf(rec)) }

func (r *rowsFile) recordOf(rec client.Record) rows.Record {
	return rows.Record{
		Key: rec.Key, Value: rec.Value, ExpiresAt: rec.ExpiresAt, Never: r.flags.usuallyExpire && rec.ExpiresAt.IsZero(),
		Plain: rec.Type == "" && partition.MayBeLabel(rec.Value),
	}
}

func (r *rowsFile) write(rec rows.Record) (err error) {
	if r.table.Format == rows.JSONL {
		r.row, err = rows.AppendJSON(r.row[:0], rec)
	} else {
		r.row, err = r.table.Append(r.row[:0], rec)
	}
	if err != nil {
		return refusal{err}
	}
	if r.table.Format != rows.JSONL && !r.table.Expires && !r.flags.dropExpiries {
		if rec.Never {
			r.lasting++
		} else if !rec.ExpiresAt.IsZero() {
			r.expiring++
		}
	}
	if r.table.Format != rows.JSONL && (!utf8.Valid(r.row) || slices.Contains(r.row, 0)) {
		r.notText++
	}
	r.w.Write(r.row)
	return r.w.WriteByte('\n') // an earlier failure is returned here
}

func (r *rowsFile) remark() string {
	var remarks []string
	if r.expiring > 0 {
		remarks = append(remarks, display.Plural(r.expiring, "record")+" will expire, but the file does not say when: "+
			"use --format csv --expires, jsonl or parquet to keep that, or --expires=false to leave it out")
	} else if r.lasting > 0 {
		remarks = append(remarks, display.Plural(r.lasting, "record")+" will never expire, in spite of the namespace's time to live, but the file does not say so: "+
			"use --format csv --expires, jsonl or parquet to keep that, or --expires=false to leave it out")
	}
	objects := r.flags.columns && len(r.table.Names) > 0
	switch column := 2 + max(r.table.Columns, 1); {
	case r.table.Expires && objects:
		remarks = append(remarks, "column expires_at is the time at which a record expires: "+
			"import this file with --expires-column expires_at")
	case r.table.Expires && (r.flags.columns || !r.table.Spread):
		remarks = append(remarks, fmt.Sprintf("column %d is the time at which a record expires: "+
			"import this file with --expires-column %[1]d", column))
	}
	if objects {
		remarks = append(remarks, "the columns are the fields of JSON objects, and do not say which are numbers or lists: "+
			"only --format jsonl keeps the records as they are. To import this file, use --header --value-as json, or json-numbers")
	}
	if r.flags.columns && r.table.Format == rows.TSV {
		remarks = append(remarks, "tabs separate the columns, as in the table that was imported: "+
			"let the name of the file end with .tsv")
	}
	if r.flags.columns && r.table.Format == rows.CSV && r.table.Tabs {
		remarks = append(remarks, "commas separate the columns, where the values have tabs: --format jsonl keeps the records as they are")
	}
	if r.table.Marked > 0 && !r.table.Verbatim {
		remarks = append(remarks, "cells that a spreadsheet would run as formulas are marked as text in "+display.Plural(r.table.Marked, "row")+": "+
			"kvctl import removes the marks, and --verbatim leaves them out for other applications")
	}
	if r.table.NeedsQuotesOff() {
		remarks = append(remarks, "some values have quotes that an import could misread: "+
			"import this file with --quotes off, or export as csv or jsonl")
	}
	if r.notText > 0 {
		remarks = append(remarks, display.Plural(r.notText, "record")+" not UTF-8 or with NUL bytes: "+
			"import this file with --encoding bytes, or export as jsonl or parquet")
	}
	return strings.Join(remarks, "; ")
}

func (r *rowsFile) end(bool) error { return r.w.Flush() }

// takesSnapshot reports whether an export from the data nodes has to take a snapshot. The scan would do so, too, but would not keep it for
// the members of collections.
func (f *exportFlags) takesSnapshot(t *topology.Topology, ns *topology.Namespace) bool {
	if ns == nil || t.CheckSnapshots(ns) != nil || f.reporting || f.Snapshot != 0 || f.NoSnapshot {
		return false
	}
	asked, _ := quorum.Parse(f.R) // the flag has checked it
	return asked.Or(ns.R).Need(ns.N) >= quorum.Majority.Need(ns.N)
}

// export writes the records of a namespace.
func exportRecords(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, f *exportFlags, out destination, timeout time.Duration) error {
	c, err := cluster.OpenClient(ctx, timeout, client.WithPatience(timeout))
	if err != nil {
		return err
	}
	defer c.Close()
	t, err := cluster.Topology(ctx)
	if err != nil {
		return err
	}
	ns := t.Namespace(f.Namespace)
	f.usuallyExpire = ns != nil && ns.TTL > 0
	if f.takesSnapshot(t, ns) {
		if f.Snapshot, err = c.Snapshot(ctx, 0, f.Options()...); err != nil {
			return err
		}
	}
	var records iter.Seq2[client.Record, error]
	stats := client.ReportStats{InSync: true}
	if f.reporting {
		r := f.Report()
		r.Progress = func(s client.ReportStats) { stats, f.Snapshot = s, s.Snapshot }
		records = c.ReportRows(ctx, r, client.RowOptions{}, f.Options()...)
	} else {
		records = f.filter.Apply(c.Scan(ctx, f.filter.Range(), f.Options()...))
	}
	file, isText := out.(*rowsFile)
	if isText && (f.columns || len(file.table.Names) > 2) {
		records = file.shaped(records)
	}
	out = withMembers{
		out, func(key []byte) (dump.Key, error) { return dump.Open(ctx, c, f.Namespace, key, f.Snapshot) },
		func(key []byte) (client.Value, error) { return c.Get(ctx, key, f.Options()...) },
	}
	p := terminal.StartProgress(term.Stderr, term.StderrIsTerminal && !term.StdoutIsTerminal, "exporting", 0)
	refused := int64(0)
	for rec, rerr := range records {
		if err = rerr; err != nil {
			break
		}
		var no refusal
		if err = out.add(rec); errors.As(err, &no) {
			p.Say(fmt.Sprintf("key %s: %s", display.Quoted(rec.Key), no.error))
			refused++
			err = nil
			continue
		}
		if failed, is := err.(readFailure); is {
			err = failed.error
			break
		}
		if err != nil {
			err = terminal.WriteError(err)
			break
		}
		p.Rows.Add(1)
	}
	if werr := out.end(err == nil); werr != nil && err == nil {
		err = terminal.WriteError(werr)
	}
	p.End()
	elapsed, n := time.Since(p.Start), p.Rows.Load()
	term.Sayf("exported %s in %s (%s rows/s): %s refused",
		display.Plural(n, "row"), display.DurationText(elapsed), display.RateText(terminal.PerSecond(n, elapsed)), display.CountText(refused))
	if remark := out.remark(); remark != "" {
		term.Warn("%s", remark)
	}
	stats.Snapshot = f.Snapshot
	reports.Describe(term, stats)
	switch {
	case err != nil:
		return fmt.Errorf("the export ended early: %w", err)
	case refused > 0, isText && file.expiring+file.lasting > 0:
		return terminal.ExitCodeError(terminal.ExitError)
	}
	return nil
}
