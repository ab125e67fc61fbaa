package importexport

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"iter"
	"time"

	"github.com/kvasirdb/kvasir/internal/bulk/input"
	"github.com/kvasirdb/kvasir/internal/bulk/rows"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/redis/rdb"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// snapshotSource is an RDB file. Its lines are its rows, as an export would have them.
type snapshotSource struct {
	keys redisKeyspace
	next func() (rows.Row, error, bool)
	line int
}

// openSnapshot opens an RDB file. If that can be read twice, damage is found before anything is stored: only its end has a checksum.
func (in *rowsInput) openSnapshot(body *bufio.Reader, regular io.ReaderAt, f *importFlags) error {
	if f.kind != kindGuessed || f.keyColumnGiven || f.fit(kindRedis) != nil {
		return terminal.Usagef("the flags for formats, columns and fields cannot be used with a Redis snapshot")
	}
	if regular != nil {
		again, _, err := input.Unpack(io.NewSectionReader(regular, 0, in.size))
		if err == nil {
			_, err = readSnapshot(again, func(rdb.Piece) error { return nil })
		}
		if err != nil {
			return fmt.Errorf("%w; nothing was stored", err)
		}
	}
	s := &snapshotSource{}
	in.Source, in.keys = s, &s.keys
	s.next, _ = iter.Pull2(func(yield func(rows.Row, error) bool) { // nobody stops the iterator
		notes, err := readSnapshot(body, func(p rdb.Piece) error {
			s.emit(p, func(row rows.Row) { yield(row, nil) })
			return nil
		})
		if err != nil {
			yield(rows.Row{}, fmt.Errorf("%w; what was stored before may be damaged, too", err))
			return
		}
		in.libraries = notes.Libraries
		if notes.AOFBase {
			in.omissions = append(in.omissions, "the file is only the base of an append-only file, and lacks the later writes, which are in the .incr.aof files beside it: "+
				"have Redis load them all, and write a snapshot with SAVE")
		}
	})
	return nil
}

func readSnapshot(in *bufio.Reader, yield func(rdb.Piece) error) (rdb.Notes, error) {
	notes, err := rdb.Read(in, yield)
	if _, end := in.Peek(1); err == nil && end == nil {
		err = errors.New("more follows its end, as in an append-only file: have Redis load that, and write a snapshot with SAVE")
	} else if err == nil && end != io.EOF {
		err = end
	}
	if err != nil {
		err = fmt.Errorf("the snapshot: %w", err)
	}
	return notes, err
}

func (s *snapshotSource) emit(p rdb.Piece, emit func(rows.Row)) {
	refuse := func(format string, args ...any) {
		if !p.More {
			emit(rows.Row{Err: fmt.Errorf("key %.100q: %s", p.Key, fmt.Sprintf(format, args...))})
		}
	}
	stored, err := s.keys.stored(p.Database, p.Key)
	if err != nil {
		refuse("%s", err)
		return
	}
	rec := rows.Record{Key: stored, Value: p.Value, Never: p.ExpiresAt == 0, Plain: true}
	if !rec.Never {
		rec.ExpiresAt = time.UnixMilli(p.ExpiresAt)
	}
	row := rows.Row{Record: rec}
	if p.Members != nil {
		row.Type, row.Continued, row.Offset, row.More = p.Type, p.Offset > 0, p.Offset, p.More
		row.Value, row.Err = jsondoc.Marshal(topology.Convert(p.Members, func(words []string) dump.Member { return words }))
	}
	if p.Type != "" {
		emit(row)
	}
	if p.Lacks != "" && p.Type != "" {
		refuse("%s; the rest of it is stored", p.Lacks)
	} else if p.Lacks != "" {
		refuse("%s", p.Lacks)
	}
}

// Next implements rows.Source.
func (s *snapshotSource) Next() (rows.Row, error) {
	row, err, more := s.next()
	if s.line++; !more {
		return row, io.EOF
	}
	row.Line = s.line
	return row, err
}
