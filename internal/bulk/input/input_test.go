package input_test

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/klauspost/compress/zstd"
	"golang.org/x/text/encoding/charmap"
	"golang.org/x/text/encoding/unicode"

	"github.com/kvasirdb/kvasir/internal/bulk/input"
)

const words = "user/1,Zoë\nuser/2,Łukasz\n"

// read unpacks and decodes a file.
func read(t *testing.T, file []byte, encoding string) (content, packed string) {
	t.Helper()
	in, packed, err := input.Unpack(iotest.OneByteReader(bytes.NewReader(file)))
	if err != nil {
		t.Fatal(err)
	}
	text, err := input.Decode(in, encoding)
	if err != nil {
		t.Fatal(err)
	}
	out, err := io.ReadAll(text)
	if err != nil {
		t.Fatal(err)
	}
	return string(out), packed
}

func TestUnpack(t *testing.T) {
	gzipped, zstded := bytes.Buffer{}, bytes.Buffer{}
	g := gzip.NewWriter(&gzipped)
	z, err := zstd.NewWriter(&zstded)
	if err != nil {
		t.Fatal(err)
	}
	for _, w := range []io.WriteCloser{g, z} {
		if _, err := io.WriteString(w, words); err != nil || w.Close() != nil {
			t.Fatal(err)
		}
	}
	for packed, file := range map[string][]byte{"": []byte(words), "gzip": gzipped.Bytes(), "zstd": zstded.Bytes()} {
		if got, how := read(t, file, ""); got != words || how != packed {
			t.Errorf("%q: got %q, unpacked with %q", packed, got, how)
		}
	}
	in, _, err := input.Unpack(bytes.NewReader(gzipped.Bytes()[:gzipped.Len()-9]))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := input.Check(in); err == nil || !strings.Contains(err.Error(), "the file is incomplete") {
		t.Errorf("half a gzip file: %v", err)
	}
}

func TestDecode(t *testing.T) {
	encode := func(e interface {
		String(string) (string, error)
	}) []byte {
		s, err := e.String(words)
		if err != nil {
			t.Fatal(err)
		}
		return []byte(s)
	}
	for name, c := range map[string]struct {
		file     []byte
		encoding string
	}{
		"UTF-8":                       {[]byte(words), ""},
		"with a byte order mark":      {[]byte("\ufeff" + words), ""},
		"UTF-16 as Excel writes it":   {encode(unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder()), ""},
		"UTF-16, greatest byte first": {encode(unicode.UTF16(unicode.BigEndian, unicode.UseBOM).NewEncoder()), ""},
		"UTF-16 without a mark":       {encode(unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM).NewEncoder()), "utf-16le"},
		"a code page":                 {encode(charmap.Windows1250.NewEncoder()), "Windows-1250"},
	} {
		if got, _ := read(t, c.file, c.encoding); got != words {
			t.Errorf("%s: got %q", name, got)
		}
	}
	if _, err := input.Decode(nil, "klingon"); err == nil || !strings.Contains(err.Error(), "windows-1252") {
		t.Errorf("an unknown encoding: %v", err)
	}
	// What the named encoding does not have is not replaced without a word.
	wrong, err := input.Decode(bufio.NewReader(iotest.OneByteReader(strings.NewReader("a,1\nb,\xff\xff\n"))), "gbk")
	if err != nil {
		t.Fatal(err)
	}
	if got, err := io.ReadAll(wrong); err == nil || !strings.Contains(err.Error(), "not in gbk") || string(got) != "a,1\nb," {
		t.Errorf("got %q, %v", got, err)
	}
	for _, name := range []string{"cp932", "cp949", "cp1251", "latin1"} {
		if _, err := input.Decode(nil, name); err != nil {
			t.Error(err)
		}
	}
}

// A text in another encoding is told from bytes, and the message shows where it is.
func TestCheck(t *testing.T) {
	long := strings.Repeat("é", 1<<20) // letters that lie across the ends of buffers
	for _, c := range []struct {
		in     string
		isText bool
		want   string
	}{
		{words, true, ""},
		{"x" + long, true, ""},
		{long + "\nuser/1,Zo\xeb\n", true, `line 2 is not UTF-8: give the encoding of the file, for example --encoding windows-1252 (the line then contains "user/1,Zoë")`},
		{"1,a\vb\n2,Zo\xeb\n\x1a", true, "line 2 is not UTF-8"},
		{"k\t\x00\x01\xff\xfe\n", false, ""},
		{"a NUL\x00, and all else is text\n", true, ""},
	} {
		isText, err := input.Check(iotest.HalfReader(strings.NewReader(c.in)))
		if isText != c.isText || (err == nil) != (c.want == "") || err != nil && !strings.HasPrefix(err.Error(), c.want) {
			t.Errorf("%.20q: %v, %v; want %v, %q", c.in, isText, err, c.isText, c.want)
		}
	}
}

func TestRefuse(t *testing.T) {
	for file, want := range map[string]string{
		"PK\x03\x04\x14\x00 ... notes.txt":       "a zip archive",
		"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1":       "an old Excel workbook",
		"%PDF-1.7\n":                             "a PDF",
		"\n<!DOCTYPE html><title>Log in</title>": "a web page",
		"<?xml version=\"1.0\"?>":                "XML",
		"report,%PDF-1.7\n":                      "",
		"<b>,bold\n":                             "",
		"BMW,1\n":                                "",
		words:                                    "",
		strings.Repeat("x", 257) + "ustar\x0000 and on": "a tar archive",
	} {
		in, _, err := input.Unpack(strings.NewReader(file))
		if err != nil {
			t.Fatal(err)
		}
		if err := input.Refuse(in); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%.20q: %v, want %q", file, err, want)
		}
	}
}
