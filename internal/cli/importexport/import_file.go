package importexport

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/kvasirdb/kvasir/internal/bulk/input"
	"github.com/kvasirdb/kvasir/internal/bulk/parquet"
	"github.com/kvasirdb/kvasir/internal/bulk/rows"
	"github.com/kvasirdb/kvasir/internal/bulk/workbook"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/rdb"
	"github.com/kvasirdb/kvasir/internal/sys/tempfile"
)

// fileKind is the format of a file.
type fileKind string

const (
	kindGuessed fileKind = ""
	kindTSV     fileKind = "tsv"
	kindCSV     fileKind = "csv"
	kindJSON    fileKind = "json"
	kindParquet fileKind = "parquet"
	kindRedis   fileKind = "redis"
	kindExcel   fileKind = "xlsx"
)

var fileKinds = map[string]fileKind{
	"tsv": kindTSV, "tab": kindTSV, "csv": kindCSV, "jsonl": kindJSON, "ndjson": kindJSON, "json": kindJSON, "parquet": kindParquet,
	"redis": kindRedis, "xlsx": kindExcel, "xlsm": kindExcel,
}

func parseFileKind(s string) (fileKind, error) {
	if k, ok := fileKinds[strings.ToLower(s)]; ok {
		return k, nil
	}
	return kindGuessed, errors.New("want tsv, csv, xlsx, jsonl, json, parquet or redis")
}

// rowsInput is the file of an import.
type rowsInput struct {
	rows.Source
	// style says how the file is read, if that was detected; notes are remarks about it.
	style string
	notes []string
	// omissions say what the source has and the import leaves out.
	omissions []string
	// libraries has the code of the functions of a Redis or an RDB file, once all rows were read.
	libraries []string
	// keyGuessed is set for a table whose first column is the key only because nothing names another one.
	keyGuessed bool
	size       int64        // 0 if it is not known
	read       atomic.Int64 // bytes
	closers    []io.Closer
	// keys is set if the source is a Redis or an RDB file. It is filled in before the first row is read.
	keys *redisKeyspace
}

func (in *rowsInput) close() {
	for _, c := range slices.Backward(in.closers) {
		c.Close()
	}
}

// countingReader counts the bytes that are read from an input.
type countingReader struct {
	io.Reader
	n *atomic.Int64
}

func (r countingReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	r.n.Add(int64(n))
	return n, err
}

// openRows opens a file and detects its format. Reading a terminal or a pipe cannot be interrupted: if ctx ends, the
// goroutine that reads it is left behind, and ends with the process.
func openRows(ctx context.Context, stdin io.Reader, file string, f *importFlags) (*rowsInput, error) {
	type opened struct {
		in  *rowsInput
		err error
	}
	done := make(chan opened, 1)
	go func() {
		in := &rowsInput{}
		err := in.open(stdin, file, f)
		done <- opened{in, err}
	}()
	select {
	case o := <-done:
		if o.err != nil {
			o.in.close()
			var doubt rows.AmbiguousError
			var usage terminal.UsageError
			if errors.As(o.err, &doubt) || errors.As(o.err, &usage) {
				return nil, terminal.Usagef("nothing was stored: %s: %w", nameOf(file), o.err)
			}
			return nil, fmt.Errorf("cannot read the input: %w", o.err)
		}
		return o.in, nil
	case <-ctx.Done():
		return nil, terminal.InterruptedError{Text: "interrupted before anything was stored; run the import again"}
	}
}

func nameOf(file string) string {
	if file == "-" {
		return "stdin"
	}
	return filepath.Base(file)
}

func (in *rowsInput) open(stdin io.Reader, file string, f *importFlags) error {
	var regular io.ReaderAt // if the input can be read again
	source := stdin
	if file != "-" {
		opened, err := os.Open(file)
		if err != nil {
			return err
		}
		in.closers = append(in.closers, opened)
		info, err := opened.Stat()
		switch {
		case err != nil:
			return err
		case info.IsDir():
			return fmt.Errorf("%s is a directory", file)
		case info.Mode().IsRegular():
			regular, in.size = opened, info.Size()
		}
		source = opened
	}
	if regular == nil && f.valueAs == rows.AsJSONNumbers { // all of a column decides
		spool, err := in.spool(source)
		if err != nil {
			return err
		}
		regular, source = spool, io.NewSectionReader(spool, 0, in.size)
	}
	body, packed, err := input.Unpack(countingReader{source, &in.read})
	if err != nil {
		return err
	}
	if f.kind == kindParquet || input.IsParquet(body) {
		if err := f.fit(kindParquet); err != nil {
			return err
		}
		in.style = nameOf(file) + " as parquet"
		return in.openParquet(body, regular, packed, f)
	}
	if f.kind == kindExcel || input.IsWorkbook(body) {
		if err := f.fit(kindExcel); err != nil {
			return err
		}
		in.style = nameOf(file) + " as xlsx"
		return in.openWorkbook(body, f)
	}
	if head, _ := body.Peek(rdb.HeadBytes); rdb.Is(head) {
		in.style = nameOf(file) + " as a Redis snapshot"
		return in.openSnapshot(body, regular, f)
	}
	if f.kind == kindGuessed && extensionOf(file) == "rdb" {
		return fmt.Errorf("%s does not begin like a Redis snapshot (RDB), so it is damaged, or from a later version: "+
			"copy the keys from the running server, or use --format if the file is no snapshot", nameOf(file))
	}
	if err := input.Refuse(body); err != nil {
		return err
	}
	text, err := input.Decode(body, f.encoding)
	if err != nil {
		return terminal.Usagef("--encoding: %w", err)
	}
	kind := cmp.Or(f.kind, kindOf(file, text))
	if kind == kindParquet {
		return fmt.Errorf("%s is not a parquet file in spite of its name: give its format with --format", nameOf(file))
	}
	if kind == kindExcel {
		return fmt.Errorf("%s is not an Excel workbook in spite of its name: give its format with --format", nameOf(file))
	}
	if err := f.fit(kind); err != nil {
		return err
	}
	if f.encoding == "" && kind != kindRedis {
		if err := input.RefuseNUL(text); err != nil {
			return rows.Ambiguous("%s", err)
		}
	}
	if text.Encoding != input.Bytes {
		isText, err := checkText(regular, text.Reader, f.encoding)
		if err != nil {
			return rows.Ambiguous("%s", err)
		}
		if !isText {
			text.Encoding = input.Bytes
		}
	}
	in.style = styleText(nameOf(file), kind, text.Encoding, packed)
	switch kind {
	case kindJSON:
		if f.keyColumnGiven {
			in.notes = append(in.notes, "--key-column has no effect with jsonl: use --key-field")
		}
		err = in.openJSON(text, file, regular, f)
	case kindRedis:
		in.Source = rows.NewRedis(text.Reader, maxRowBytes(rows.JSONL))
	default:
		var again func() (*bufio.Reader, error)
		if regular != nil {
			again = func() (*bufio.Reader, error) {
				text, err := reopen(regular, f.encoding)
				return text.Reader, err
			}
		}
		err = in.openTable(text, kind, again, f)
	}
	if f.kind != kindGuessed && in.style == styleText(nameOf(file), kind, "", "") {
		in.style = "" // the user has said so
	}
	return err
}

func maxRowBytes(f rows.Format) int {
	return f.MaxRowBytes(topology.MaxKeyBytes, topology.HardMaxValue)
}

// checkText reports whether a file, or the beginning of a stream, is text. It returns an error for a text that is
// not in the given encoding, or without one not in UTF-8.
func checkText(regular io.ReaderAt, begun *bufio.Reader, encoding string) (bool, error) {
	if regular == nil {
		head, _ := begun.Peek(begun.Buffered())
		return input.Check(bytes.NewReader(head[:bytes.LastIndexByte(head, '\n')+1]))
	}
	text, err := reopen(regular, encoding)
	if err != nil {
		return false, err
	}
	return input.Check(text)
}

// reopen returns the text of a file once more, to read it before the import does.
func reopen(regular io.ReaderAt, encoding string) (input.Text, error) {
	body, _, err := input.Unpack(io.NewSectionReader(regular, 0, math.MaxInt64))
	if err != nil {
		return input.Text{}, err
	}
	return input.Decode(body, encoding)
}

// extensionOf returns that of a file's name, without the dot and without that of its compression.
func extensionOf(file string) string {
	name := strings.ToLower(filepath.Base(file))
	for _, packed := range []string{".gz", ".zst", ".bz2"} {
		name = strings.TrimSuffix(name, packed)
	}
	return strings.TrimPrefix(filepath.Ext(name), ".")
}

// kindOf detects the format of a text from the file's name or from its beginning.
func kindOf(file string, text input.Text) fileKind {
	if kind := fileKinds[extensionOf(file)]; kind != kindGuessed {
		return kind
	}
	_, _ = text.Peek(1)
	head, _ := text.Peek(text.Buffered())
	if isJSON(head) {
		return kindJSON
	}
	first, _, _ := bytes.Cut(head, []byte{'\n'})
	if bytes.IndexByte(first, '\t') >= 0 && !quotedTab.Match(first) {
		return kindTSV
	}
	return kindCSV
}

// quotedTab matches a line of CSV whose first tab is within a cell in quotes.
var quotedTab = regexp.MustCompile(`^(?:(?:[^"\t,]*|(?:"[^"\t]*")+),)+"(?:[^"\t]|"")*\t|^(?:"[^"]*")+,`)

// isJSON reports whether a text contains JSON objects or an array, as far as its beginning shows. A cell of a table may
// be an object as well, but then something else follows on the same line.
func isJSON(head []byte) bool {
	head = bytes.TrimLeft(head, " \t\r\n")
	first := bytes.TrimSpace(bytes.TrimPrefix(head, []byte{'['}))
	if len(first) == 0 || first[0] != '{' && (head[0] != '[' || first[0] != '[' && first[0] != ']') {
		return false
	}
	d := json.NewDecoder(bytes.NewReader(head))
	var value json.RawMessage
	if err := d.Decode(&value); err != nil {
		return errors.Is(err, io.ErrUnexpectedEOF) // the value continues after the beginning
	}
	after := bytes.TrimLeft(head[d.InputOffset():], " \r")
	return len(after) == 0 || after[0] == '\n' || after[0] == '{'
}

// styleText says how a file is read, for people.
func styleText(name string, kind fileKind, encoding, packed string) string {
	out := name + " as " + string(kind)
	switch encoding {
	case "":
	case input.Bytes:
		out += ", cells as bytes"
	default:
		out += " in " + encoding
	}
	if packed != "" {
		out += ", unpacked with " + packed
	}
	return out
}

// openWorkbook opens a sheet of an Excel workbook, which is first written as CSV to a temporary file.
func (in *rowsInput) openWorkbook(body io.Reader, f *importFlags) error {
	sheet, err := in.temporary()
	if err != nil {
		return err
	}
	if err := workbook.WriteCSV(sheet, body, f.sheet); err != nil {
		return err
	}
	in.size = sheet.Size()
	in.read.Store(0)
	again := func() (*bufio.Reader, error) {
		return bufio.NewReaderSize(io.NewSectionReader(sheet, 0, in.size), 1<<20), nil
	}
	text, _ := again()
	return in.openTable(input.Text{Reader: bufio.NewReaderSize(countingReader{text, &in.read}, 1<<20)}, kindExcel, again, f)
}

// openTable opens a table. again opens the input once more; it is nil for a stream.
func (in *rowsInput) openTable(text input.Text, kind fileKind, again func() (*bufio.Reader, error), f *importFlags) error {
	format := rows.CSV
	if kind == kindTSV {
		format = rows.TSV
	}
	head, _ := text.Peek(text.Buffered())
	if isJSON(head) && f.keyField == "" {
		return rows.Ambiguous("the file contains JSON objects: use --format jsonl")
	}
	if f.kind == kindGuessed && (bytes.HasPrefix(head, []byte("- key: ")) || bytes.HasPrefix(head, []byte("- key_base64: "))) {
		return rows.Ambiguous("the file contains YAML, which kvctl import cannot read: copy records with kvctl export --format jsonl")
	}
	if f.kind == kindGuessed && keysInTurn(head) {
		return rows.Ambiguous("the lines seem to be keys and values in turn, as etcdctl get prints them: " +
			"export the keys with etcdctl get -w json, or use --format csv if each line is a row")
	}
	asked := rows.Asked{
		Format: format, Separator: f.separator, Quotes: f.quotes, Header: f.header, NoHeader: f.noHeader, SkipLines: f.skipLines,
		FirstIsRow: f.skipping && f.skipLines == 0, Bytes: text.Encoding == input.Bytes, Spreadsheet: strings.HasPrefix(text.Encoding, "utf-16"),
		Live: again == nil, Again: again, Decimal: f.decimal,
	}
	style, names, err := rows.Examine(text.Reader, asked)
	if err != nil {
		return err
	}
	columns, err := f.columns(names)
	if err != nil {
		return err
	}
	_, noKeyColumn := names.Column("key")
	isPairs := len(names) == 0 && style.Width <= 2
	in.keyGuessed = !f.keyColumnGiven && noKeyColumn != nil && !isPairs
	in.notes = append(in.notes, style.Notes...)
	if f.valueAs == rows.AsJSONNumbers {
		if columns.Numbers, err = style.FindNumbers(asked, columns, maxRowBytes(format)); err != nil {
			return err
		}
		in.notes = append(append(in.notes, columns.Numbers.Describe(names)), columns.Numbers.Notes...)
	}
	if usual := map[rows.Format]byte{rows.CSV: ',', rows.TSV: '\t'}[format]; style.Separator != usual {
		in.style += ", columns separated by " + rows.SeparatorName(style.Separator)
	}
	if style.SkipSpaces {
		in.style += ", without the space after each separator"
	}
	if style.Width > 1 {
		in.style += fmt.Sprintf(", keys from column %d", columns.Key)
		if len(names) > 0 {
			in.style += ", " + names[columns.Key-1]
		}
	}
	if format == rows.TSV && style.Quotes {
		in.style += ", cells without the quotes around them"
	}
	in.Source = rows.NewTable(text.Reader, format, style, columns, maxRowBytes(format))
	return nil
}

// openParquet opens a Parquet file. Its end has to be read first, so the content of a pipe or of a compressed file is
// copied into a temporary file.
func (in *rowsInput) openParquet(body io.Reader, regular io.ReaderAt, packed string, f *importFlags) error {
	if regular == nil || packed != "" {
		var err error
		if regular, err = in.spool(body); err != nil {
			return err
		}
	}
	columns := parquet.Columns{Value: f.valueColumn, Expires: f.expiresColumn, Zone: f.zone}
	if f.keyColumnGiven {
		columns.Key = f.keyColumn
	}
	reader, err := parquet.NewReader(countingReaderAt{regular, &in.read}, in.size, columns)
	if err != nil {
		return err
	}
	in.closers = append(in.closers, reader)
	in.Source = reader
	return nil
}

// spool copies the rest of an input into a temporary file, which ends with the import.
func (in *rowsInput) spool(body io.Reader) (*tempfile.File, error) {
	spool, err := in.temporary()
	if err != nil {
		return nil, err
	}
	if in.size, err = io.Copy(spool, body); err != nil {
		return nil, fmt.Errorf("cannot copy the input to %s: %w", os.TempDir(), err)
	}
	return spool, nil
}

// temporary returns an empty file that ends with the import.
func (in *rowsInput) temporary() (*tempfile.File, error) {
	file, err := tempfile.Create("", "kvctl-import-*")
	if err != nil {
		return nil, err
	}
	in.closers = append(in.closers, file)
	return file, nil
}

// countingReaderAt counts the bytes that are read from a file.
type countingReaderAt struct {
	io.ReaderAt
	n *atomic.Int64
}

func (r countingReaderAt) ReadAt(p []byte, off int64) (int, error) {
	n, err := r.ReaderAt.ReadAt(p, off)
	r.n.Add(int64(n))
	return n, err
}
