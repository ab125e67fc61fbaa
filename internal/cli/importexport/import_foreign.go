package importexport

import (
	"bytes"
	"errors"
	"hash/maphash"
	"io"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/bulk/input"
	"github.com/kvasirdb/kvasir/internal/bulk/rows"
)

// openJSON opens a file of JSON objects, or what another database wrote as JSON.
func (in *rowsInput) openJSON(text input.Text, file string, regular io.ReaderAt, f *importFlags) error {
	fields := rows.Fields{Key: f.keyField, Value: f.valueField}
	origin, err := rows.OriginOf(text.Reader, fields)
	if err == nil {
		err = f.fitOrigin(origin)
	}
	if err != nil {
		return err
	}
	if origin == rows.Unknown {
		in.Source, err = rows.OpenObjects(text.Reader, fields, maxRowBytes(rows.JSONL), regular == nil)
		return err
	}
	in.style = nameOf(file) + " as data of " + string(origin)
	return in.openForeign(text, origin, regular, f)
}

// openForeign opens a file of another database. The last record may be the first one that is unclear, such as a key
// with a lease, and nothing may be stored of an unclear file. So the file is read once before the import, and a
// stream is copied into a temporary file.
func (in *rowsInput) openForeign(text input.Text, origin rows.Origin, regular io.ReaderAt, f *importFlags) error {
	var first, second io.Reader = nil, text
	if regular == nil {
		spool, err := in.spool(text)
		if err != nil {
			return err
		}
		in.read.Store(0)
		first = io.NewSectionReader(spool, 0, in.size)
		second = countingReader{io.NewSectionReader(spool, 0, in.size), &in.read}
	} else {
		again, err := reopen(regular, f.encoding)
		if err != nil {
			return err
		}
		first = again
	}
	fields := rows.ForeignFields{
		Fields: rows.Fields{Key: f.keyField, Value: f.valueField}, Expires: f.expiresField, LeaseTTL: f.leaseTTL, Now: time.Now,
		SortDigits: f.sortDigits,
	}
	if f.leaseTTL == client.Never {
		fields.LeaseTTL = -1
	}
	survey := rows.NewForeign(first, origin, fields, maxRowBytes(rows.JSONL))
	if err := understand(survey, origin); err != nil {
		return err
	}
	in.notes, in.omissions = append(in.notes, survey.Notes()...), survey.Omissions()
	in.Source = rows.NewForeign(second, origin, fields, maxRowBytes(rows.JSONL))
	return nil
}

// understand reads all records, and returns an error if the file is unclear. The items of a table of DynamoDB have
// different keys. If two of them have the same one here, the user has named only a part of it.
func understand(s rows.Source, origin rows.Origin) error {
	seed, seen := maphash.MakeSeed(), map[uint64]struct{}{}
	for {
		row, err := s.Next()
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return err
		case row.Err != nil || origin != rows.DynamoDB: // the import reports refused rows
			continue
		}
		hash := maphash.Bytes(seed, row.Key)
		if _, twice := seen[hash]; twice {
			return rows.Ambiguous("several items have the key %q, and one would replace the others: "+
				"if the table has a sort key, name it as well, as in --key-field PARTITION,SORT", row.Key)
		}
		seen[hash] = struct{}{}
	}
}

// keysInTurn reports whether the lines of a text are keys and values in turn, as etcdctl get prints them: every other
// line begins with the same path, in ascending order, and the lines between do not.
func keysInTurn(head []byte) bool {
	lines := bytes.Split(head, []byte{'\n'})
	lines = lines[:(len(lines)-1)/2*2] // without half a line, or half a pair
	if len(lines) < 4 {
		return false
	}
	slash := bytes.IndexByte(lines[0], '/')
	if slash < 0 {
		return false
	}
	path := lines[0][:slash+1]
	for i, line := range lines {
		if bytes.HasPrefix(line, path) != (i%2 == 0) || i%2 == 0 && i > 0 && bytes.Compare(lines[i-2], line) >= 0 {
			return false
		}
	}
	return true
}
