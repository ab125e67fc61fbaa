// Package importexport has kvctl import, export and compare. The formats of the files are in internal/bulk, and the work with a running
// Redis is in internal/migration.
package importexport

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/migration"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

const keyColumnWords = "column of the key in tsv and csv: its number, from 1, or with --header its name"

func Import(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &terminal.RecordFlags{}
	in := &importFlags{}
	cmd := &cobra.Command{
		Use:   "import FILE|-",
		Short: "Import the rows of a file, or the keys of a Redis server",
		Long: `Imports the rows of a file, or of stdin (-). The formats are tsv, csv, a sheet of an Excel workbook
(xlsx), JSON objects and Parquet, uncompressed or compressed with gzip, zstd or bzip2. If the file
can be read in several ways, nothing is stored, and the error names the flag that chooses one.

tsv, csv, xlsx: one column is the key. It is the column that --key-column names, or else the column
that the header calls key, or else the first column. A first row of just key and value is taken as a
header even without --header. If there is only one other column, it is the value. If there are
several, the value is a row of these columns, or a JSON object with --value-as json. --value-column
selects a single column instead. With --value-as json-numbers, columns that contain only numbers
become JSON numbers; codes such as 01067 or 2E3 stay strings.

jsonl: each object has key (or key_base64) and value (or value_base64), as kvctl export writes them,
and optionally expires_at. For other objects, --key-field names the field that contains the key. The
value is then the whole object, or the field that --value-field names. A JSON array of objects works
too.

parquet: the command reads the columns key and value, or the columns that --key-column and
--value-column name. If there is no column named value, the value is a JSON object of all other
columns. The column expires, or the column that --expires-column names, has the time at which a
record expires.

Other databases: the command recognises the output of etcdctl get -w json, consul kv export and aws
dynamodb scan, and DynamoDB exports to S3. Such a file is read twice, so a stream is first copied to
a temporary file. --format redis reads the replies of redis-cli --csv to ECHO, GET and PEXPIRETIME
for each key.

A running Redis: instead of a file, pass redis://HOST:PORT/DATABASE, or rediss:// for TLS. The
address can be that of a server, a Sentinel, or any node of a Redis Cluster. The password comes from
the address or from REDISCLI_AUTH. Keys of all types are copied, with their expiry, into a namespace
of the kind redis. The command only reads from Redis. Begin with --dry-run, which needs no Kvasir
cluster. You can also import an RDB file of Redis or Valkey.

With --follow, the command keeps the namespace in sync with all Redis databases, or with the one in
the address. To switch over to Kvasir, stop the writers and press Ctrl-C: the exit code is 0 if the
namespace has all writes. With --partial, the exit code is also 0 if something was left out, and the
last message says how much. After an interruption, run the same command again to continue.

If several rows have the same key, the last row is kept. For a table with a header or with more than
two columns, the exit code is then 1, unless --key-column or the header names the key. Rows that
cannot be stored are reported with their line number; the other rows are stored, and the exit code
is 1. Rows that have already expired are not stored.

If an import of a file is interrupted, run it again. --timeout applies to each request (default
30s). A batch of values that times out is sent up to five times.

A file of 16 MiB or more is sorted first, which saves the nodes most of their compaction work.
Sorting uses up to half of the free disk space of TMPDIR or /var/tmp. If that is too little, the
file is sorted in parts. Rows from a pipe are stored in the order in which they arrive.`,
		Example: `  kvctl import packages.tsv
  kvctl import people.csv --header --key-column email --value-as json
  kvctl import users.jsonl.gz --key-field id -n users
  kvctl import redis://localhost:6379 --dry-run
  kvctl import redis://localhost:6379 --follow -n redis
  kvctl import dump.rdb -n redis
  etcdctl get "" --prefix -w json | kvctl import - -n users
  psql -c '\copy users to stdout csv' | kvctl import - --format csv -n users`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := in.check(cmd.Flags().Changed); err != nil {
				return err
			}
			return importFile(cmd.Context(), term, cluster, args[0], f, in, connect.BulkTimeoutOf(cluster, cmd))
		},
	}
	f.AddNamespace(cmd)
	f.AddWrite(cmd)
	in.add(cmd)
	return cmd
}

// importFile stores the rows of a file.
func importFile(
	ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, file string, f *terminal.RecordFlags, flags *importFlags, timeout time.Duration,
) error {
	var in *rowsInput
	var err error
	fromRedis := anyAddress.MatchString(file)
	switch {
	case fromRedis:
		var r *migration.Redis
		switch r, err = flags.redis.open(ctx, cluster, file, timeout); {
		case err != nil:
		case flags.redis.dryRun:
			return survey(ctx, term, cluster, r, f.Namespace, flags.redis)
		case flags.redis.follow:
			return follow(ctx, term, cluster, r, f.Namespace, flags, timeout)
		default:
			in, err = openRedis(ctx, r)
		}
	case flags.redis != redisFlags{}:
		err = terminal.Usagef("--replace, --follow, --dry-run and the flags that begin with --redis need a running Redis, not a file")
	default:
		in, err = openRows(ctx, term.Stdin, file, flags)
	}
	if err != nil {
		return err
	}
	defer in.close()
	if term.Format == terminal.OutputTable && in.style != "" {
		term.Say("reading " + in.style)
	}
	for _, note := range in.notes {
		term.Warn("%s", note)
	}
	t, err := cluster.Topology(ctx)
	if err != nil {
		return err
	}
	c, err := cluster.OpenClient(ctx, timeout, client.WithPatience(timeout))
	if err != nil {
		return err
	}
	defer c.Close()
	ns := t.Namespace(cmp.Or(f.Namespace, topology.DefaultNamespace))
	im := &importer{
		client: c, namespace: f.Namespace, options: f.Options(), timeout: timeout, flags: flags, fromRedis: fromRedis, namesKeys: in.keys != nil,
		maxValue: t.Settings.ValueBytes(ns), maxBatch: min(batchBytes, t.Settings.MaxBatchBytes), maxRows: batchRows,
		progress: terminal.StartProgress(term.Stderr, term.StderrIsTerminal, "importing", in.size),
		refusals: refusals{forPrograms: term.Format != terminal.OutputTable},
	}
	if in.keys != nil {
		in.keys.namespace, in.keys.databases = cmp.Or(f.Namespace, topology.DefaultNamespace), database.In(ns)
		if f.Namespace == "" && t.Database0() != topology.DefaultNamespace {
			term.Warn("the keys go into namespace default, but Redis clients use namespace %s: to import them for these, add -n %[1]s", t.Database0())
		}
	}
	if ns != nil && t.Formed() {
		im.order = t.LoadOrder(ns)
	}
	if ns != nil && ns.Conditional {
		im.maxRows = conditionalBatchRows
	}
	err = im.run(ctx, in)
	im.refusals.end(im.progress)
	im.progress.End()
	elapsed, n, refused := time.Since(im.progress.Start), im.progress.Rows.Load(), im.refusals.count()
	if term.Format != terminal.OutputTable {
		doc := display.Object{
			"rows", n, "stored", im.stored.Load(), "duplicates", im.duplicates.Load(), "refused", refused, "expired", im.expired.Load(),
			"elapsed_ms", display.MillisDoc(elapsed), "rows_per_second", terminal.PerSecond(n, elapsed),
		}
		if perr := term.Print(doc, nil); perr != nil {
			return errors.Join(err, perr)
		}
	}
	did := "imported"
	if err != nil {
		did = "read" // rows that were being sorted are not stored
	}
	term.Sayf("%s %s in %s (%s rows/s): %s stored, %s, %s refused", did, display.Plural(n, "row"), display.DurationText(elapsed),
		display.RateText(terminal.PerSecond(n, elapsed)), display.Plural(im.stored.Load(), "key"), display.Plural(im.duplicates.Load(), "duplicate"), display.CountText(refused))
	if expired := im.expired.Load(); expired > 0 {
		term.Sayf("not stored: %s that had already expired", display.Plural(expired, "row"))
	}
	if err != nil { // the input may still be read, so im.last must not be used
		return fmt.Errorf("the import ended early; run it again: %w", err)
	}
	if err := in.loadLibraries(ctx, term, migration.Namespace{Client: c, Namespace: ns}); err != nil {
		return fmt.Errorf("the functions were not imported; run the import again: %w", err)
	}
	return im.conclude(ctx, term, in)
}

// loadLibraries stores the functions of the input. A library that is refused is an omission.
func (in *rowsInput) loadLibraries(ctx context.Context, term *terminal.Terminal, to migration.Namespace) error {
	if len(in.libraries) > 0 && to.Namespace == nil {
		return errors.New("the namespace does not exist")
	}
	for _, code := range in.libraries {
		firstLine, _, _ := strings.Cut(code, "\n")
		switch err := to.LoadLibrary(ctx, code); err.(type) {
		case nil:
			term.Sayf("loaded the functions of %.100q", firstLine)
		case dump.Refusal:
			in.omissions = append(in.omissions, fmt.Sprintf("the functions of %.100q are left out: %s", firstLine, err))
		default:
			return err
		}
	}
	return nil
}

// conclude reports what an import that has read all its input has left out.
func (im *importer) conclude(ctx context.Context, term *terminal.Terminal, in *rowsInput) error {
	if im.progress.Rows.Load() == 0 {
		term.Warn("the input has no rows")
	}
	if note := im.total(); note != "" && !im.namesKeys {
		term.Warn("%s", note)
	}
	if im.inexactExpiries.Load() {
		term.Warn("records may expire slightly later than the input says, because nodes run an older version of Kvasir: for exact expiries, upgrade them and import again")
	}
	omissions := append(in.omissions, im.unfinished()...)
	if replaced := im.duplicates.Load(); replaced > 0 && in.keyGuessed {
		omissions = append(omissions, fmt.Sprintf("the first column was taken for the key, but is not unique, so later rows have replaced %s: "+
			"name a unique column with --key-column, or pass --key-column 1 to keep the last row of each key", display.Plural(replaced, "row")))
	}
	for _, omission := range omissions {
		term.Warn("%s", omission)
	}
	incomplete, refused := len(omissions) > 0 && !im.flags.partial, im.refusals.count() > 0
	if im.flags.redis.replace && (incomplete || refused) {
		term.Warn("--replace has deleted nothing, because the import is not complete")
	} else if im.fromRedis {
		if err := im.otherKeys(ctx, term); err != nil {
			return err
		}
	}
	switch {
	case incomplete:
		return errors.New("the import is not complete: see the warnings above, and use --partial if that is intended")
	case refused:
		return terminal.ExitCodeError(terminal.ExitError)
	}
	return nil
}

// refusalLine reports a refused row, for people or for programs.
func refusalLine(line int, why error, forPrograms bool) string {
	text := fmt.Sprintf("line %d: %s", line, why)
	if !forPrograms {
		return text
	}
	f := terminal.Describe(why)
	f.Code, f.Message = "InvalidArgument", text
	f.Details["line"] = strconv.Itoa(line)
	b, err := json.Marshal(f)
	if err != nil {
		return text
	}
	return string(b)
}
