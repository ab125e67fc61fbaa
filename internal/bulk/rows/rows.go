// Package rows reads and writes records as text: as rows of a table (separated by tabs or commas), or as JSON
// objects. Reading what it wrote returns the same records; a record that a format cannot represent is refused, and
// never changed. Files of other programs are read as their authors meant them: Examine detects how a table is
// written, and refuses one that can be read in several ways. The package opens no files and talks to no cluster.
//
// One cell of a row is the key. If there is a single other cell, its text is the value. If there are several, the
// value is a row of these cells, or a JSON object with the names of the header row (see ValueForm).
package rows

import (
	"errors"
	"fmt"
	"strings"
	"time"
)

// Format is a format of rows.
type Format string

// The formats with a row on each line, by the names that users give them.
const (
	TSV   Format = "tsv"
	CSV   Format = "csv"
	JSONL Format = "jsonl"
)

// MaxRowBytes returns the largest size of a row with a key and a value of the given sizes. JSON needs up to six bytes
// to write one.
func (f Format) MaxRowBytes(maxKey, maxValue int) int {
	if f == JSONL {
		return 6*(maxKey+maxValue) + 1<<10
	}
	return 2*(maxKey+maxValue) + 1<<10
}

// Record is the record that a row contains.
type Record struct {
	Key, Value []byte
	// ExpiresAt is zero if the record does not expire, or if its row does not say when.
	ExpiresAt time.Time
	// Never is set if the row says that the record never expires, even in a namespace with a time to live.
	Never bool
	// Type is set for a collection of Redis, which only JSON can represent. Value is then a JSON array of members. With Continued, they are
	// added to those of earlier rows.
	Type      string
	Continued bool
	// Offset is the number of members in earlier rows; older files lack it. More is set if a later row continues this one.
	Offset int
	More   bool
	// Plain is set if the row says that its value is no label of a collection, whatever it looks like.
	Plain bool
}

// Row is one row of input.
type Row struct {
	Record
	// Line is the number of the row's first line, from 1.
	Line int
	// Err says why the row is refused. The record is then empty.
	Err error
}

// Source returns the rows of an input. Next returns io.EOF after the last one, and any other error ends the input as
// well. The records share no memory.
type Source interface {
	Next() (Row, error)
}

var (
	errEmptyKey  = errors.New("the key is empty")
	errNotUTF8   = errors.New("not UTF-8: give the encoding of the file with --encoding; in JSON, key_base64 and value_base64 can contain any bytes")
	errMalformed = errors.New("malformed row: after the closing quote of a cell, only a separator or the end of the row may follow")
)

const fenced = "the first line begins with ```, which encloses text copied from a chat or a README: delete this line and the last one"

// never stands in a table in place of the time at which a record expires.
const never = "never"

// setExpiry reads the time at which a record expires.
func (r *Record) setExpiry(text string) (err error) {
	if text == never {
		r.Never = true
		return nil
	}
	r.ExpiresAt, err = parseTime(text)
	return err
}

func parseTime(text string) (time.Time, error) {
	iso := strings.Replace(text, " ", "T", 1) // as Python and databases write it
	at, err := time.Parse(time.RFC3339Nano, iso)
	for _, zone := range []string{"Z0700", "Z07"} {
		if err != nil {
			at, err = time.Parse("2006-01-02T15:04:05"+zone, iso)
		}
	}
	if at = at.UTC(); err != nil || at.Year() < 1970 || at.Year() > 9999 {
		return time.Time{}, fmt.Errorf("%s %q: want a time such as 2026-12-31T23:59:59Z", expiresAt, text)
	}
	return at, nil
}

// appendTime is the inverse of parseTime.
func appendTime(dst []byte, at time.Time) []byte {
	return at.UTC().AppendFormat(dst, time.RFC3339Nano)
}
