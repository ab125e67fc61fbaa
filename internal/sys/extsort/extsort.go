// Package extsort sorts more pairs of keys and values than fit into memory, by an external merge sort. It also has the temporary files
// for that. Keys and values are only bytes to it.
package extsort

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
)

// fanIn is how many runs of a level are merged into one of the next level.
const fanIn = 128

// Config is the configuration of a Sorter.
type Config struct {
	// MemoryBytes is about how much is kept in memory while pairs are added. Reading them takes as much again for each level of runs.
	MemoryBytes int
	// Dir and Codec are as in NewSpool.
	Dir   string
	Codec Codec
	// Replaces reports whether a value counts rather than an earlier one of its key. It is called once for each pair that is left out,
	// unless Add fails.
	Replaces func(later, earlier []byte) bool
}

// Sorter takes pairs, and returns one for each key, in the order of the keys. It is not safe for concurrent use.
type Sorter struct {
	cfg Config
	// recent are the pairs that are in no run yet. Their bytes are in arena, in the order in which they came.
	recent []span
	arena  []byte
	// levels has the runs. Those of higher levels are older.
	levels []level
	// large has the values that exceed a block. Runs only refer to them, so that a merge needs no memory for a value of each run.
	large *Spool
}

// span is where a pair is in the arena. prefix is the beginning of its key, which decides most comparisons.
type span struct {
	prefix                   uint64
	at, keyBytes, valueBytes uint32
}

const spanBytes = 24

// level has sorted runs, the oldest first.
type level struct {
	file *Spool
	runs [][]Block
}

// pair has either a value, or the place of one in Sorter.large.
type pair struct {
	key, value []byte
	large      Block
}

// cursor returns one pair after the other in the order of their keys, and then the zero pair.
type cursor func() (pair, error)

// New returns an empty sorter. Close must be called.
func New(cfg Config) *Sorter { return &Sorter{cfg: cfg} }

// Add adds a copy of a pair. An error means that temporary files cannot be written. The sorter then still has all pairs, with this one,
// but needs more memory for any further one.
func (s *Sorter) Add(key, value []byte) error {
	if need := len(s.arena) + len(key) + len(value); need >= cap(s.arena) {
		s.arena = append(make([]byte, 0, max(need+1, min(4*need, s.cfg.MemoryBytes+s.cfg.MemoryBytes/16))), s.arena...)
	}
	var prefix [8]byte
	copy(prefix[:], key)
	s.recent = append(s.recent, span{binary.BigEndian.Uint64(prefix[:]), uint32(len(s.arena)), uint32(len(key)), uint32(len(value))})
	if s.arena = append(append(s.arena, key...), value...); len(s.arena)+spanBytes*len(s.recent) < s.cfg.MemoryBytes {
		return nil
	}
	s.sortRecent()
	if err := s.spill(0, s.recentCursor()); err != nil {
		return fmt.Errorf("cannot write a temporary file: %w", err)
	}
	s.recent, s.arena = s.recent[:0], s.arena[:0]
	for i := 0; len(s.levels[i].runs) >= fanIn; i++ {
		if err := s.spill(i+1, s.merged(s.levels[i].cursors())); err != nil {
			return fmt.Errorf("cannot write a temporary file: %w", err)
		}
		s.levels[i].file.Close()
		s.levels[i] = level{}
	}
	return nil
}

// FileBytes returns the size of the temporary files. While runs are merged, they may take twice as much.
func (s *Sorter) FileBytes() (n int64) {
	for _, l := range append(s.levels, level{file: s.large}) {
		if l.file != nil {
			n += l.file.file.Size()
		}
	}
	return n
}

// Sorted returns a function that returns the next pair, and a nil key after the last one. The pairs stay valid. None may be added
// afterwards.
func (s *Sorter) Sorted() func() (key, value []byte, _ error) {
	s.sortRecent()
	var all []cursor
	for _, l := range slices.Backward(s.levels) {
		all = append(all, l.cursors()...)
	}
	next := s.merged(append(all, s.recentCursor()))
	return func() (_, _ []byte, _ error) {
		p, err := next()
		if err == nil {
			err = s.load(&p)
		}
		return p.key, p.value, err
	}
}

// Close removes the temporary files.
func (s *Sorter) Close() {
	for _, l := range s.levels {
		l.file.Close()
	}
	s.large.Close()
}

func (s *Sorter) pairAt(p span) pair {
	b := s.arena[p.at:]
	return pair{key: b[:p.keyBytes:p.keyBytes], value: b[p.keyBytes:][:p.valueBytes:p.valueBytes]}
}

// sortRecent sorts the pairs in memory, and leaves one for each key.
func (s *Sorter) sortRecent() {
	order := func(a, b span) int {
		if a.prefix != b.prefix {
			return cmp.Compare(a.prefix, b.prefix)
		}
		return bytes.Compare(s.arena[a.at:][:a.keyBytes], s.arena[b.at:][:b.keyBytes])
	}
	slices.SortFunc(s.recent, func(a, b span) int {
		if c := order(a, b); c != 0 {
			return c
		}
		return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.valueBytes, b.valueBytes)) // an empty pair is where the next one is
	})
	kept := s.recent[:0]
	for _, p := range s.recent {
		if last := len(kept) - 1; last < 0 || order(kept[last], p) != 0 {
			kept = append(kept, p)
		} else if s.cfg.Replaces(s.pairAt(p).value, s.pairAt(kept[last]).value) {
			kept[last] = p
		}
	}
	s.recent = kept
}

func (s *Sorter) recentCursor() cursor {
	left := s.recent
	return func() (p pair, _ error) {
		if len(left) > 0 {
			p, left = s.pairAt(left[0]), left[1:]
		}
		return p, nil
	}
}

// spill adds a run to a level. After an error, the level has the runs that it had.
func (s *Sorter) spill(to int, next cursor) error {
	if to == len(s.levels) {
		s.levels = append(s.levels, level{})
	}
	var run []Block
	var b []byte
	for l, blockBytes := &s.levels[to], s.cfg.MemoryBytes/fanIn; ; {
		p, err := next()
		if err == nil && len(p.value) > blockBytes {
			p.large, err = s.write(&s.large, p.value)
		}
		if err != nil {
			return err
		}
		if p.key != nil {
			b = p.appendTo(b)
		}
		if len(b) > blockBytes || p.key == nil && len(b) > 0 {
			at, err := s.write(&l.file, b)
			if err != nil {
				return err
			}
			run, b = append(run, at), b[:0]
		}
		if p.key == nil {
			l.runs = append(l.runs, run)
			return nil
		}
	}
}

// write adds a block to a spool, which it creates if need be.
func (s *Sorter) write(file **Spool, b []byte) (at Block, err error) {
	if *file == nil {
		if *file, err = NewSpool(s.cfg.Dir, s.cfg.Codec); err != nil {
			return at, err
		}
	}
	return (*file).Write(b)
}

// load reads the value of a pair if that is large.
func (s *Sorter) load(p *pair) (err error) {
	if p.large.size > 0 {
		p.value, err = s.large.Read(p.large)
	}
	return err
}

// appendTo writes the length of the key, the key, and the size of a large value or 0. Then follows the offset of that value, or the length
// of the value and the value.
func (p *pair) appendTo(b []byte) []byte {
	b = binary.AppendUvarint(append(binary.AppendUvarint(b, uint64(len(p.key))), p.key...), uint64(p.large.size))
	if p.large.size > 0 {
		return binary.AppendUvarint(b, uint64(p.large.offset))
	}
	return append(binary.AppendUvarint(b, uint64(len(p.value))), p.value...)
}

// cutPair returns the first pair of a block, and the rest.
func cutPair(b []byte) (p pair, rest []byte, err error) {
	number := func(most int) uint64 {
		n, size := binary.Uvarint(b)
		if size <= 0 || most >= 0 && n > uint64(most-size) {
			err = Unreadable(errors.New("a block is damaged"))
			return 0
		}
		b = b[size:]
		return n
	}
	text := func() (out []byte) {
		n := number(len(b))
		out, b = b[:n:n], b[n:]
		return out
	}
	p.key = text()
	if p.large.size = int(number(-1)); p.large.size > 0 {
		p.large.offset = int64(number(-1))
	} else {
		p.value = text()
	}
	return p, b, err
}

func (l level) cursors() (out []cursor) {
	for _, blocks := range l.runs {
		var b []byte
		out = append(out, func() (p pair, err error) {
			if len(b) == 0 && len(blocks) > 0 {
				b, err = l.file.Read(blocks[0])
				blocks = blocks[1:]
			}
			if len(b) > 0 {
				p, b, err = cutPair(b)
			}
			return p, err
		})
	}
	return out
}

// merged joins cursors, of which the first has the oldest pairs.
func (s *Sorter) merged(cursors []cursor) cursor {
	if len(cursors) == 1 {
		return cursors[0]
	}
	older, newer := s.merged(cursors[:len(cursors)/2]), s.merged(cursors[len(cursors)/2:])
	var a, b pair
	return func() (p pair, err error) {
		if a.key == nil {
			a, err = older()
		}
		if b.key == nil && err == nil {
			b, err = newer()
		}
		switch order := bytes.Compare(a.key, b.key); {
		case err != nil:
		case b.key == nil || a.key != nil && order < 0:
			p, a = a, pair{}
		case a.key == nil || order > 0:
			p, b = b, pair{}
		default:
			p, err = s.winner(a, b)
			a, b = pair{}, pair{}
		}
		return p, err
	}
}

// winner returns the pair of a key that counts. A large value stays where it is.
func (s *Sorter) winner(earlier, later pair) (pair, error) {
	a, b := earlier, later
	if err := errors.Join(s.load(&a), s.load(&b)); err != nil || !s.cfg.Replaces(b.value, a.value) {
		return earlier, err
	}
	return later, nil
}
