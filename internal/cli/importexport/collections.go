package importexport

import (
	"encoding/json"
	"errors"
	"iter"
	"strings"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/bulk/rows"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// rowsOf yields the rows of a collection. rec has their key and expiry.
func rowsOf(key dump.Key, rec rows.Record) iter.Seq2[rows.Record, error] {
	return func(yield func(rows.Record, error) bool) {
		for row, err := range key.Rows(false) {
			rec.Continued, rec.Offset, rec.More = row.Offset > 0, row.Offset, row.More
			if rec.Type = key.Type; err == nil {
				rec.Value, err = json.Marshal(row.Members)
			}
			if !yield(rec, err) {
				return
			}
		}
	}
}

// readFailure is an error of a destination that is not about writing.
type readFailure struct{ error }

// withMembers is a destination that writes the members of collections in the place of their labels.
type withMembers struct {
	destination
	open func(key []byte) (dump.Key, error)
	get  func(key []byte) (client.Value, error)
}

func (w withMembers) add(rec client.Record) error {
	if rec.Type == "" {
		return w.destination.add(rec)
	}
	key, err := w.open(rec.Key)
	file, _ := w.destination.(*rowsFile)
	switch {
	case err != nil:
		return readFailure{err}
	case key.Type == "string": // it has been overwritten since the scan
		return w.addPresent(rec.Key)
	case file == nil || file.table.Format != rows.JSONL:
		return refusal{errors.New("it is a collection, which needs --format jsonl")}
	}
	if rec.ExpiresAt, err = key.OwnExpiry(rec.ExpiresAt); err != nil {
		return readFailure{err}
	}
	begun := false
	for row, err := range rowsOf(key, file.recordOf(rec)) {
		if why, is := err.(dump.Refusal); is && !begun && strings.HasPrefix(string(why), "WRONGTYPE") { // it has been overwritten just now
			return w.add(rec)
		} else if is {
			return refusal{err}
		} else if err != nil {
			return readFailure{err}
		}
		if err := file.write(row); err != nil {
			return err
		}
		begun = true
	}
	return nil
}

func (w withMembers) addPresent(key []byte) error {
	v, err := w.get(key)
	if errors.Is(err, client.ErrNotFound) {
		return nil
	} else if err != nil {
		return readFailure{err}
	}
	return w.destination.add(client.Record{Key: key, Value: v.Value, Version: v.Receipt.Version, ExpiresAt: v.ExpiresAt})
}
