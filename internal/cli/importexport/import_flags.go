package importexport

import (
	"errors"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/bulk/rows"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/sys/timezone"
)

// importFlags say how to read the file of an import.
type importFlags struct {
	kind                     fileKind
	header                   bool
	keyColumn, valueColumn   string
	expiresColumn            string
	valueAs                  rows.ValueForm
	keyField, valueField     string
	expiresField             string
	leaseTTL                 time.Duration // 0 if it is not given
	zone                     *time.Location
	separator, decimal       byte
	quotes, encoding, sheet  string
	skipLines, sortDigits    int
	keyColumnGiven, skipping bool
	noHeader                 bool // --header=false
	redis                    redisFlags
	labelsAsText, partial    bool
}

func (f *importFlags) add(cmd *cobra.Command) {
	f.redis.addForImport(cmd)
	l := cmd.Flags()
	l.Var(terminal.Parsed(&f.kind, "format", parseFileKind), "format", "tsv, csv, xlsx, jsonl, json, parquet, or redis for answers of redis-cli --csv "+
		"(default: detected from the file's name or content)")
	l.BoolVar(&f.header, "header", false, "the first row of tsv or csv names the columns and is not stored; false: it is a record")
	l.StringVar(&f.keyColumn, "key-column", "1", keyColumnWords)
	l.StringVar(&f.valueColumn, "value-column", "", "column of the value (default: all columns except that of the key)")
	l.StringVar(&f.expiresColumn, "expires-column", "",
		"column with the time at which a record expires, in the format of kvctl export --expires")
	l.Var(terminal.Parsed(&f.valueAs, "form", rows.ParseValueForm), "value-as", "how several columns become a value: row, "+
		"json (an object of strings, with the names of the header) or json-numbers (columns of numbers become numbers)")
	l.StringVar(&f.keyField, "key-field", "",
		"field of JSON objects that contains the key, or a path such as user.id; of DynamoDB also PARTITION,SORT")
	l.StringVar(&f.valueField, "value-field", "", "field of JSON objects that is the value (default: the whole object)")
	l.StringVar(&f.expiresField, "expires-field", "", "attribute of DynamoDB items that contains their expiry time (TTL)")
	l.Var(terminal.CountFlag(&f.sortDigits, 0, 38), "sort-digits", "pad a numeric DynamoDB sort key with leading zeros to this length, so that scans keep its order")
	l.Var(terminal.TTLFlag(&f.leaseTTL), "lease-ttl",
		"time to live for etcd keys that have a lease, because etcdctl does not export when a lease ends: 60s, 12h, or never")
	l.Var(terminal.Parsed(&f.zone, "zone", timezone.Load), "time-zone",
		"time zone of parquet expiry times that have none: UTC, +02:00, Europe/Berlin")
	l.Var(terminal.Parsed(&f.separator, "character", rows.ParseSeparator), "separator",
		"character between the columns, such as ; or tab (default: detected)")
	l.Var(terminal.Parsed(&f.decimal, "character", func(s string) (byte, error) {
		if s != "." && s != "," {
			return 0, errors.New("want . or ,")
		}
		return s[0], nil
	}), "decimal", "with --value-as json-numbers: character before the decimals, . or , (default: detected)")
	l.Var(terminal.Parsed(&f.quotes, "on|off", func(s string) (string, error) {
		if s != "on" && s != "off" {
			return "", errors.New("want on or off")
		}
		return s, nil
	}), "quotes", "remove quotes around cells: on or off (default: on for csv, detected for tsv)")
	l.StringVar(&f.encoding, "encoding", "",
		"encoding of a file that is not UTF-8, such as windows-1252 or gbk; bytes stores cells unchanged")
	l.BoolVar(&f.labelsAsText, "labels-as-text", false, "store values such as (list of 3) as strings, although they look like the placeholders of collections")
	l.BoolVar(&f.partial, "partial", false, "only warn if the import is known to be incomplete; refused rows still give exit code 1")
	l.StringVar(&f.sheet, "sheet", "", "sheet of an Excel workbook (default: the only one with rows)")
	l.Var(terminal.CountFlag(&f.skipLines, 0, 1<<20), "skip-lines", "number of lines to skip before the table")
}

// check refuses flags that contradict each other.
func (f *importFlags) check(changed func(string) bool) error {
	f.keyColumnGiven, f.skipping, f.noHeader = changed("key-column"), changed("skip-lines"), changed("header") && !f.header
	switch {
	case f.valueField != "" && f.keyField == "":
		return terminal.Usagef("--value-field needs --key-field")
	case f.decimal != 0 && f.valueAs != rows.AsJSONNumbers:
		return terminal.Usagef("--decimal needs --value-as json-numbers")
	case f.makesObjects() && f.valueColumn != "":
		return terminal.Usagef("--value-as cannot be combined with --value-column")
	case f.kind == kindGuessed:
		return nil
	}
	if err := f.fit(f.kind); err != nil || f.header || !f.kind.isTable() {
		return err
	}
	_, err := f.columns(nil)
	return err
}

func (k fileKind) isTable() bool { return k == kindTSV || k == kindCSV || k == kindExcel }

func (f *importFlags) makesObjects() bool {
	return f.valueAs == rows.AsJSON || f.valueAs == rows.AsJSONNumbers
}

// fit refuses flags that have no meaning for a kind of file. Ignoring them would store other records than the user
// wants.
func (f *importFlags) fit(kind fileKind) error {
	if f.zone != nil && kind != kindParquet {
		return terminal.Usagef("--time-zone needs a parquet file: other files have the zone in each time, as in 2026-12-31T23:59:59+02:00")
	}
	if f.sheet != "" && kind != kindExcel {
		return terminal.Usagef("--sheet needs an Excel workbook")
	}
	if kind != kindJSON {
		if err := f.fitOrigin(rows.Unknown); err != nil {
			return err
		}
	}
	if kind.isTable() {
		switch {
		case f.keyField != "":
			return terminal.Usagef("--key-field needs JSON: use --key-column for %s", kind)
		case f.makesObjects() && !f.header:
			return terminal.Usagef("--value-as json needs --header, because the fields get the names of the header")
		}
		return nil
	}
	for _, flag := range []struct {
		name  string
		given bool
	}{
		{"header", f.header && kind != kindParquet}, {"skip-lines", f.skipLines > 0},
		{"separator", f.separator != 0}, {"quotes", f.quotes != ""},
		{"expires-column", f.expiresColumn != "" && kind != kindParquet}, {"value-column", f.valueColumn != "" && kind != kindParquet},
		{"value-as", f.valueAs != rows.AsText && (kind != kindParquet || f.valueAs == rows.AsRow)},
		{"key-field", f.keyField != "" && kind != kindJSON},
	} {
		if flag.given {
			return terminal.Usagef("--%s cannot be used with %s (see kvctl import --help)", flag.name, kind)
		}
	}
	return nil
}

// fitOrigin refuses flags that only have a meaning for files of another database.
func (f *importFlags) fitOrigin(o rows.Origin) error {
	switch {
	case f.expiresField != "" && o != rows.DynamoDB:
		return terminal.Usagef("--expires-field needs a DynamoDB file")
	case f.sortDigits != 0 && (o != rows.DynamoDB || !strings.Contains(f.keyField, ",")):
		return terminal.Usagef("--sort-digits needs a DynamoDB file, and --key-field PARTITION,SORT")
	case f.leaseTTL != 0 && o != rows.Etcd:
		return terminal.Usagef("--lease-ttl needs the output of etcdctl get -w json")
	}
	return nil
}

// columns finds the columns that the flags name.
func (f *importFlags) columns(names rows.Header) (rows.Columns, error) {
	c := rows.Columns{Key: 1, Form: f.valueAs, Names: names}
	keyColumn := f.keyColumn
	if !f.keyColumnGiven {
		keyColumn = "" // it is the first one, even if another one has the name 1
		if i, err := names.Column("key"); err == nil {
			c.Key = i
		}
	}
	for _, flag := range []struct {
		name, column string
		target       *int
	}{
		{"key-column", keyColumn, &c.Key}, {"value-column", f.valueColumn, &c.Value}, {"expires-column", f.expiresColumn, &c.Expires},
	} {
		if flag.column == "" {
			continue
		}
		var err error
		if *flag.target, err = names.Column(flag.column); err != nil {
			return c, terminal.Usagef("--%s %q: %w", flag.name, flag.column, err)
		}
	}
	if c.Value == c.Key || c.Expires == c.Key || c.Expires > 0 && c.Expires == c.Value {
		return c, terminal.Usagef("the key, the value and the expiry must be in different columns")
	}
	if !f.makesObjects() {
		return c, nil
	}
	seen := map[string]bool{}
	for i, name := range names {
		if i+1 == c.Key || i+1 == c.Expires {
			continue
		}
		if seen[name] {
			return c, terminal.Usagef("several columns are named %q, but a JSON object can have only one field of that name: "+
				"rename them in the header row, or use --value-as row", name)
		}
		seen[name] = true
	}
	return c, nil
}
