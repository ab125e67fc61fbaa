// Package input prepares files for an import: it unpacks compressed ones, converts text to UTF-8, and refuses
// files that contain no records. It does not read the records.
package input

import (
	"bufio"
	"bytes"
	"compress/bzip2"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/htmlindex"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// bufferBytes is how much of a file is examined before it is read.
const bufferBytes = 1 << 20

// Bytes stands for a file that is not text, and is read unchanged.
const Bytes = "bytes"

// Unpack returns the content of a file, and the format in which it was compressed, or "".
func Unpack(in io.Reader) (*bufio.Reader, string, error) {
	r := bufio.NewReaderSize(in, bufferBytes)
	head, err := r.Peek(6)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, "", err
	}
	switch {
	case bytes.HasPrefix(head, []byte{0x1f, 0x8b}):
		z, err := gzip.NewReader(r)
		if err != nil {
			return nil, "", fmt.Errorf("gzip: %w", err)
		}
		return bufio.NewReaderSize(unpacking{z, "gzip"}, bufferBytes), "gzip", nil
	case bytes.HasPrefix(head, []byte{0x28, 0xb5, 0x2f, 0xfd}):
		z, err := zstd.NewReader(r, zstd.WithDecoderConcurrency(1))
		if err != nil {
			return nil, "", fmt.Errorf("zstd: %w", err)
		}
		return bufio.NewReaderSize(unpacking{z, "zstd"}, bufferBytes), "zstd", nil
	case bytes.HasPrefix(head, []byte("BZh")) && len(head) > 3 && head[3] >= '1' && head[3] <= '9':
		return bufio.NewReaderSize(unpacking{bzip2.NewReader(r), "bzip2"}, bufferBytes), "bzip2", nil
	}
	return r, "", nil
}

// unpacking returns an error if the compressed data ends too early, because that is not the end of the file.
type unpacking struct {
	io.Reader
	format string
}

func (u unpacking) Read(p []byte) (int, error) {
	n, err := u.Reader.Read(p)
	if errors.Is(err, io.ErrUnexpectedEOF) {
		err = fmt.Errorf("the file is incomplete: its %s data has no end", u.format)
	}
	return n, err
}

// signatures are the first bytes of files that contain no records, with their names.
var signatures = []struct{ begin, name, advice string }{
	{"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", "an old Excel workbook", "save the sheet as CSV UTF-8"},
	{"%PDF-", "a PDF", "export the table from the application that made it"},
	{"SQLite format 3\x00", "an SQLite database", "write the table with: sqlite3 -csv -header FILE 'select …'"},
	{"PGDMP", "a dump of PostgreSQL", "write the table with \\copy … csv header"},
	{"Obj\x01", "an Avro file", "convert it to JSON lines first"},
	{"\xfd7zXZ\x00", "compressed by xz", "unpack it first: xz -dc FILE | kvctl import -"},
	{"7z\xbc\xaf\x27\x1c", "a 7-Zip archive", "unpack it first"},
	{"\x04\x22\x4d\x18", "compressed by lz4", "unpack it first: lz4 -dc FILE | kvctl import -"},
	{"\x7fELF", "a program", ""},
	{"\x89PNG\r\n", "a picture", ""},
	{"\xff\xd8\xff", "a picture", ""},
}

// Refuse returns an error if a file certainly contains no records.
func Refuse(in *bufio.Reader) error {
	head, _ := in.Peek(512)
	for _, s := range signatures {
		if bytes.HasPrefix(head, []byte(s.begin)) {
			return notRecords(s.name, s.advice)
		}
	}
	if bytes.HasPrefix(head, []byte("PK\x03\x04")) {
		all, _ := in.Peek(in.Buffered())
		if bytes.Contains(all, []byte("opendocument.spreadsheet")) {
			return notRecords("an OpenDocument spreadsheet", "save the sheet as CSV")
		}
		return notRecords("a zip archive", "unpack it first")
	}
	if len(head) > 262 && string(head[257:262]) == "ustar" {
		return notRecords("a tar archive", "unpack it first")
	}
	text := strings.ToLower(strings.TrimLeft(strings.TrimPrefix(string(head), "\ufeff"), " \t\r\n"))
	switch {
	case strings.HasPrefix(text, "<!doctype html") || strings.HasPrefix(text, "<html"):
		return notRecords("a web page", "if it was downloaded, the address may need a login")
	case strings.HasPrefix(text, "<?xml"):
		return notRecords("XML", "convert it to JSON lines or CSV first")
	}
	return nil
}

func notRecords(name, advice string) error {
	text := "the file is " + name + ", which kvctl cannot read"
	if advice != "" {
		text += ": " + advice
	}
	return errors.New(text)
}

// IsParquet reports whether a file is a Parquet file.
func IsParquet(in *bufio.Reader) bool {
	head, _ := in.Peek(4)
	return string(head) == "PAR1"
}

// IsWorkbook reports whether a file is an Excel workbook.
func IsWorkbook(in *bufio.Reader) bool {
	head, _ := in.Peek(4)
	if string(head) != "PK\x03\x04" {
		return false
	}
	all, _ := in.Peek(in.Size()) // as much as there is
	return bytes.Contains(all, []byte("xl/"))
}

// Text is the content of a file in UTF-8, without a byte order mark.
type Text struct {
	*bufio.Reader
	// Encoding is the encoding of the file: "" for UTF-8, Bytes if it is not text.
	Encoding string
}

var byteOrderMarks = map[string]string{"\xff\xfe": "utf-16le", "\xfe\xff": "utf-16be"}

// Decode returns the content of a file in UTF-8. If the name of its encoding is empty, the file is in UTF-8, or begins with the byte
// order mark of UTF-16.
func Decode(in *bufio.Reader, name string) (Text, error) {
	if name == "" {
		mark, _ := in.Peek(2)
		name = byteOrderMarks[string(mark)]
	}
	switch strings.ToLower(name) {
	case "", "utf-8", "utf8":
		if mark, _ := in.Peek(3); string(mark) == "\ufeff" {
			_, _ = in.Discard(3)
		}
		return Text{in, ""}, nil
	case Bytes:
		return Text{in, Bytes}, nil
	}
	e, err := find(name)
	if err != nil {
		return Text{}, err
	}
	name = strings.ToLower(name)
	var decoder transform.Transformer = e.NewDecoder()
	if !strings.HasPrefix(name, "utf") { // a text in Unicode may itself contain a replacement character
		decoder = transform.Chain(decoder, strict{encoding: name})
	}
	return Text{bufio.NewReaderSize(transform.NewReader(in, decoder), bufferBytes), name}, nil
}

// strict returns an error for bytes that do not exist in an encoding, which decoders replace by a certain character.
type strict struct {
	transform.NopResetter
	encoding string
}

func (s strict) Transform(dst, src []byte, atEOF bool) (int, int, error) {
	const replacement = "\ufffd"
	part, short := src, error(nil)
	if len(src) > len(dst) {
		part, short = src[:len(dst)], transform.ErrShortDst
	}
	if i := bytes.Index(part, []byte(replacement)); i >= 0 {
		copy(dst, part[:i])
		return i, i, fmt.Errorf("the text is not in %s: give another encoding with --encoding, or store the bytes unchanged with --encoding bytes", s.encoding)
	}
	if whole := withoutHalfRune(part); len(whole) < len(part) && (short != nil || !atEOF) {
		part = whole
		if short == nil {
			short = transform.ErrShortSrc
		}
	}
	return copy(dst, part), len(part), short
}

// aliases are names of encodings that the standard of the web does not have.
var aliases = map[string]string{"cp932": "shift_jis", "cp936": "gbk", "cp949": "euc-kr", "cp950": "big5", "latin1": "iso-8859-1", "latin-1": "iso-8859-1"}

func find(name string) (encoding.Encoding, error) {
	name = strings.ToLower(name)
	switch name {
	case "utf-16", "utf16", "utf-16le", "utf16le":
		return unicode.UTF16(unicode.LittleEndian, unicode.UseBOM), nil
	case "utf-16be", "utf16be":
		return unicode.UTF16(unicode.BigEndian, unicode.UseBOM), nil
	}
	if other, ok := aliases[name]; ok {
		name = other
	}
	e, err := htmlindex.Get(name)
	if err != nil {
		return nil, fmt.Errorf("unknown encoding %q: want utf-8, utf-16, windows-1252, windows-1251, gbk, shift_jis, euc-kr, another name that browsers know, or bytes", name)
	}
	return e, nil
}

// RefuseNUL returns an error if a NUL byte is at the start of a text, or at the end of its first line. UTF-16 without a byte order
// mark has one there, and is often valid UTF-8 as well, so that it would be stored with a NUL after each letter. Binary values may
// have NUL bytes elsewhere.
func RefuseNUL(text Text) error {
	_, _ = text.Peek(1)
	head, _ := text.Peek(text.Buffered())
	nul := []byte{0}
	line, rest, _ := bytes.Cut(head, []byte{'\n'})
	firstLetter := head[:min(2, len(head))]
	if !bytes.Contains(firstLetter, nul) && !bytes.HasSuffix(line, nul) && !bytes.HasPrefix(rest, nul) {
		return nil
	}
	return errors.New("line 1 begins or ends with a NUL byte: if the file is in UTF-16 without a byte order mark, use --encoding utf-16le or utf-16be; " +
		"--encoding bytes stores the bytes unchanged")
}

// Check reads a text to its end, and returns an error if it is not UTF-8. If it also contains control characters, it is
// not text in another encoding, but bytes, and isText is false.
func Check(in io.Reader) (isText bool, err error) {
	buf := make([]byte, bufferBytes)
	kept, line := 0, 1
	var bad error
	controls := false
	for {
		n, err := io.ReadFull(in, buf[kept:])
		ended := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
		data := buf[:kept+n]
		if err != nil && !ended {
			return true, fmt.Errorf("line %d: %w", line+bytes.Count(data, []byte{'\n'}), err)
		}
		controls = controls || hasControl(data)
		whole := data
		if !ended {
			whole = withoutHalfRune(data)
		}
		if bad == nil && !utf8.Valid(whole) {
			bad = invalid(whole, line)
		}
		if bad != nil && controls {
			return false, nil
		}
		if ended {
			return true, bad
		}
		line += bytes.Count(whole, []byte{'\n'})
		kept = copy(buf, data[len(whole):])
	}
}

// withoutHalfRune leaves out an incomplete character at the end.
func withoutHalfRune(data []byte) []byte {
	for i := len(data) - 1; i >= max(0, len(data)-utf8.UTFMax); i-- {
		if utf8.RuneStart(data[i]) {
			if !utf8.FullRune(data[i:]) {
				return data[:i]
			}
			break
		}
	}
	return data
}

// hasControl reports whether there is a control character that texts do not contain. It is a plain loop, because every
// byte of a file is checked.
func hasControl(data []byte) bool {
	for _, b := range data {
		if b < 0x20 && isControl(b) {
			return true
		}
	}
	return false
}

// isControl reports whether a byte never occurs in text. Some databases write line breaks inside a cell as
// vertical tabs, and files of DOS end with 0x1a.
func isControl(b byte) bool { return b < 0x20 && !slices.Contains([]byte("\t\n\v\f\r\x1a\x1b"), b) }

// invalid returns the error for a text that is not UTF-8. line is the line in which data begins.
func invalid(data []byte, line int) error {
	at := 0
	for at < len(data) {
		r, n := utf8.DecodeRune(data[at:])
		if r == utf8.RuneError && n == 1 {
			break
		}
		at += n
	}
	begin := max(0, at-10, bytes.LastIndexByte(data[:at], '\n')+1)
	around, _, _ := bytes.Cut(data[begin:min(len(data), at+10)], []byte{'\n'})
	around = bytes.TrimSuffix(around, []byte{'\r'})
	western, _ := find("windows-1252")
	as, _ := western.NewDecoder().Bytes(around)
	return fmt.Errorf("line %d is not UTF-8: give the encoding of the file, for example --encoding windows-1252 (the line then contains %q), windows-1251, gbk, shift_jis or euc-kr; "+
		"--encoding bytes stores the bytes unchanged", line+bytes.Count(data[:at], []byte{'\n'}), as)
}
