package console

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

// maxTypedBytes bounds the text of a value in a form. Escapes make a value up to four times as long.
const maxTypedBytes = 8 * editableBytes

var errDamagedForm = errors.New("the form has not arrived whole: try again")

// editor has the fields of the form of a record.
type editor struct {
	// Version and Expires are those of the record that the viewer saw. Version is "" if the key had no value.
	Version, Expires string
	// Text is the value in a Format, which is "" if the value is too large. Digest is that of the text before the viewer typed.
	Text, Digest string
	Format       textFormat
	// Key is that of a new record. TTL is what the viewer typed; "" keeps the expiry.
	Key, TTL string
	// file is the content of the file that the viewer chose, or nil.
	file []byte
}

// editorOf returns the form for a record, or for nil.
func editorOf(v *client.Value) *editor {
	e := &editor{Format: textLF}
	if v != nil {
		if e.Version, e.Expires, e.Format = v.Receipt.Version.String(), expiryField(v.ExpiresAt), ""; len(v.Value) <= editableBytes {
			e.Text, e.Format = valueText(v.Value)
		}
	}
	e.Digest = digestOf(e.Text)
	return e
}

func expiryField(at time.Time) string { return strconv.FormatInt(max(at.UnixMilli(), 0), 10) }

func digestOf(text string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(text))) }

// typed reports whether the viewer has changed the text.
func (e *editor) typed() bool { return e.Format != "" && digestOf(e.Text) != e.Digest }

// Rows returns the height of the text field.
func (e *editor) Rows() int { return min(max(strings.Count(e.Text, "\n")+len(e.Text)/100+2, 5), 22) }

// value returns the new value, or nil if the viewer has left it as it was.
func (e *editor) value() ([]byte, error) {
	switch {
	case e.typed() && e.file != nil:
		return nil, errors.New("you have both changed the text and chosen a file: do only one")
	case e.typed():
		return e.Format.parse(e.Text)
	}
	return e.file, nil
}

// readEditor reads a form into memory; package http would put a large value into a temporary file. A file that is too large is an
// error that comes with the other fields, so that the viewer does not lose them. Other errors come alone.
func readEditor(w http.ResponseWriter, r *http.Request, maxValueBytes int) (*editor, error) {
	conn := http.NewResponseController(w)
	_ = conn.SetReadDeadline(time.Now().Add(writeTimeout + rpc.TransferTime(int64(maxValueBytes+maxTypedBytes)))) // without one, it is read all the same
	parts, err := r.MultipartReader()
	if err != nil {
		return nil, errDamagedForm
	}
	e := &editor{}
	fields := map[string]*string{
		"version": &e.Version, "expires": &e.Expires, "value": &e.Text, "digest": &e.Digest, "format": (*string)(&e.Format), "key": &e.Key, "ttl": &e.TTL,
	}
	var tooLong, tooLarge error
	for {
		part, err := parts.NextPart()
		if err == io.EOF { // a form that is cut off gives an error that wraps it
			break
		}
		if err != nil {
			return nil, errDamagedForm
		}
		var content bytes.Buffer
		name, limit := part.FormName(), maxFormBytes
		isFile := name == "file" && part.FileName() != ""
		if name == "value" {
			limit = maxTypedBytes
		} else if isFile {
			limit = maxValueBytes
			content.Grow(int(min(max(r.ContentLength, 0), int64(limit))) + bytes.MinRead + 1)
		}
		switch _, err := content.ReadFrom(io.LimitReader(part, int64(limit)+1)); {
		case err != nil:
			return nil, errDamagedForm
		case isFile && content.Len() > limit:
			tooLarge = fmt.Errorf("the file is larger than %s, which is the setting max_value_bytes", display.SizeText(limit))
		case isFile:
			e.file = content.Bytes()
		case content.Len() > limit:
			tooLong = fmt.Errorf("a field has more than %s of text: for a large value, choose a file instead", display.SizeText(limit))
		case fields[name] != nil:
			*fields[name] = strings.ReplaceAll(content.String(), "\r\n", "\n") // browsers send every line ending so
		}
	}
	_, _ = io.Copy(io.Discard, r.Body) // at the end of the body, package http removes the deadline
	if tooLong != nil {
		return nil, tooLong
	}
	return e, tooLarge
}
