package importexport

import (
	"bytes"
	"iter"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/bulk/rows"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// An export looks at so many records, or bytes, before it decides how to write them.
const (
	shapeRecords = 1000
	shapeBytes   = 8 << 20
)

// shaped returns the same records. The first ones decide which columns the rows have, and whether there is a header row.
func (r *rowsFile) shaped(records iter.Seq2[client.Record, error]) iter.Seq2[client.Record, error] {
	return func(yield func(client.Record, error) bool) {
		var first []client.Record
		size, decided := 0, false
		decide := func() bool {
			decided = true
			r.decide(first)
			for _, rec := range first {
				if !yield(rec, nil) {
					return false
				}
			}
			first = nil
			return true
		}
		for rec, err := range records {
			if decided || err != nil {
				if !decided && !decide() || !yield(rec, err) {
					return
				}
				continue
			}
			first = append(first, client.Record{
				Key: bytes.Clone(rec.Key), Value: bytes.Clone(rec.Value), Version: rec.Version, ExpiresAt: rec.ExpiresAt, Type: rec.Type,
			})
			if size += len(rec.Value); len(first) >= shapeRecords || size >= shapeBytes {
				if !decide() {
					return
				}
			}
		}
		if !decided {
			decide()
		}
	}
}

func (r *rowsFile) decide(first []client.Record) {
	values := topology.Convert(first, func(rec client.Record) []byte { return rec.Value })
	if !r.flags.columns {
		r.table.Tabs = rows.FromTabs(values) // the header row says the rest
		return
	}
	shape := rows.ShapeOf(values)
	shape.Expires, shape.Verbatim = r.table.Expires, r.table.Verbatim
	r.table = shape
	if len(shape.Names) == 0 {
		return
	}
	r.w.WriteString(shape.HeaderRow())
	if shape.Expires {
		r.w.WriteString(",expires_at")
	}
	r.w.WriteByte('\n') // a failure is returned when it ends
}
