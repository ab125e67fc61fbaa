package rows

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
)

// OpenObjects returns a reader of JSON objects: one per line, in an array, or each over several lines. Objects larger
// than maxBytes are refused. live is set if more input may come later.
func OpenObjects(in *bufio.Reader, f Fields, maxBytes int, live bool) (Source, error) {
	head, _, err := peek(in, live)
	if err != nil {
		return nil, err
	}
	start := bytes.TrimSpace(head)
	if bytes.HasPrefix(start, fence) {
		return nil, Ambiguous(fenced)
	}
	if bytes.HasPrefix(start, []byte("//")) || bytes.HasPrefix(start, []byte("/*")) {
		return nil, Ambiguous("the file begins with a comment, which JSON does not allow: delete the comment")
	}
	first, _, _ := bytes.Cut(start, []byte{'\n'})
	var object json.RawMessage
	err = json.NewDecoder(bytes.NewReader(bytes.TrimPrefix(start, []byte{'['}))).Decode(&object)
	if fields, ferr := readObject(object); err == nil && ferr == nil {
		if err := f.fit(fields); err != nil {
			return nil, err
		}
	}
	// An object over several lines may not have ended yet in the beginning of the input.
	severalLines := !json.Valid(first) && (err == nil || errors.Is(err, io.ErrUnexpectedEOF) && len(first) < len(start))
	if bytes.HasPrefix(start, []byte{'['}) || severalLines {
		return newValues(in, f, maxBytes, bytes.HasPrefix(start, []byte{'['})), nil
	}
	return &lines{in: in, fields: f, max: maxBytes}, nil
}

// fit returns an error if the first object shows that the others cannot be read.
func (f Fields) fit(fields map[string]json.RawMessage) error {
	_, text := fields["key"]
	_, encoded := fields["key_base64"]
	if f.Key == "" && !text && !encoded && len(fields) > 0 {
		return Ambiguous("the first object has no field \"key\": give the field with the key with --key-field (the object has %s)", fieldNames(fields))
	}
	return nil
}

// fieldNames lists the first fields of an object, which may have thousands.
func fieldNames(fields map[string]json.RawMessage) string {
	const most = 20
	names := slices.Sorted(maps.Keys(fields))
	if len(names) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
	}
	return strings.Join(names, ", ")
}

// lines reads one object per line.
type lines struct {
	in     *bufio.Reader
	fields Fields
	max    int
	line   int
	row    []byte
}

// Next implements Source. Blank lines are skipped.
func (l *lines) Next() (Row, error) {
	for {
		size, err := l.read()
		if err != nil {
			return Row{}, err
		}
		if size <= l.max && len(bytes.TrimSpace(l.row)) == 0 {
			continue
		}
		out := Row{Line: l.line}
		if size > l.max {
			out.Err = fmt.Errorf("the row has %d bytes: the limit is %d", size, l.max)
			return out, nil
		}
		out.Record, out.Err = l.fields.record(l.row)
		return out, nil
	}
}

// read reads a line, and returns its size. It only keeps the beginning of a line that is too long.
func (l *lines) read() (size int, err error) {
	l.row = l.row[:0]
	for {
		chunk, err := l.in.ReadSlice('\n')
		if size += len(chunk); size <= l.max+1 {
			l.row = append(l.row, chunk...)
		}
		switch {
		case errors.Is(err, bufio.ErrBufferFull):
			continue
		case errors.Is(err, io.EOF) && size == 0:
			return 0, io.EOF
		case err != nil && !errors.Is(err, io.EOF):
			return 0, fmt.Errorf("cannot read line %d: %w", l.line+1, err)
		}
		l.line++
		if err == nil {
			size--
		}
		return size, nil
	}
}

// values reads objects in an array, or one after the other.
type values struct {
	dec     *json.Decoder
	in      *lineCounter
	fields  Fields
	inArray bool
	begun   bool
}

func newValues(in io.Reader, f Fields, maxBytes int, inArray bool) *values {
	c := &lineCounter{in: in, line: 1, most: int64(maxBytes)}
	return &values{dec: json.NewDecoder(c), in: c, fields: f, inArray: inArray}
}

// Next implements Source. Malformed JSON ends the input, because it is unknown where the next object begins.
func (v *values) Next() (Row, error) {
	if v.inArray && !v.begun {
		if _, err := v.dec.Token(); err != nil {
			return Row{}, v.failure(err)
		}
		v.begun = true
	}
	if !v.dec.More() {
		if v.inArray {
			if _, err := v.dec.Token(); err != nil {
				return Row{}, v.failure(err)
			}
			v.inArray, v.begun = false, false
		}
		if _, err := v.dec.Token(); !errors.Is(err, io.EOF) {
			return Row{}, v.failure(errors.New("there is something after the end of the array"))
		}
		return Row{}, io.EOF
	}
	var object json.RawMessage
	v.in.allowed = v.dec.InputOffset() + v.in.most + 1<<20 // which the decoder may have read already
	if err := v.dec.Decode(&object); err != nil {
		return Row{}, v.failure(err)
	}
	out := Row{Line: v.in.lineAt(v.dec.InputOffset() - int64(len(object)))}
	out.Record, out.Err = v.fields.record(object)
	return out, nil
}

func (v *values) failure(err error) error { return malformedAt(v.dec, v.in, err) }

// malformedAt adds the line to an error of a decoder.
func malformedAt(dec *json.Decoder, in *lineCounter, err error) error {
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	at := dec.InputOffset()
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
		at = max(at, syntax.Offset)
	}
	return fmt.Errorf("malformed JSON at line %d: %w", in.lineAt(at), err)
}

// lineCounter knows in which line a position of its input is. It returns an error if a value is too large, so that
// one without an end is not read forever.
type lineCounter struct {
	in            io.Reader
	read, allowed int64
	most          int64
	line          int     // of the last position that was asked for
	breaks        []int64 // positions of the line breaks after it
}

func (c *lineCounter) Read(p []byte) (int, error) {
	if c.allowed > 0 && c.read > c.allowed {
		return 0, fmt.Errorf("the value has more than %d bytes", c.most)
	}
	n, err := c.in.Read(p)
	for i, b := range p[:n] {
		if b == '\n' {
			c.breaks = append(c.breaks, c.read+int64(i))
		}
	}
	c.read += int64(n)
	return n, err
}

// lineAt returns the line of a position, which must not be before the previous one.
func (c *lineCounter) lineAt(position int64) int {
	n, _ := slices.BinarySearch(c.breaks, position)
	c.line += n
	c.breaks = c.breaks[n:]
	return c.line
}
