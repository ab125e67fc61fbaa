package backup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"sync"

	"github.com/kvasirdb/kvasir/internal/sys/extsort"
)

const (
	// ringOrderBytes is from which size on a namespace is worth sorting, by sortedBytes. A smaller one fits into a memtable or two.
	ringOrderBytes = 16 << 20
	// sliceBuffersBytes is how many records wait in memory for the temporary file, in all slices together.
	sliceBuffersBytes = 16 << 20
)

// BestOrder returns the order in which this machine should restore a point. Stretches are cut by the backup alone, and all changes may
// fall into one of them. So the changes must fit into the space that sortingSpace leaves spare.
//
// REQUIRES: ReadChanges.
func (r *Repository) BestOrder(p *Point) Order {
	if ns := p.Namespace; sortedBytes(ns.Records, ns.Bytes) >= ringOrderBytes && p.changedBytes <= r.sortingSpace(ns)/4 && r.sortingDir(ns) != "" {
		return ByRing
	}
	return ByKeys
}

// sortingSpace returns how many bytes must be free to sort a namespace: for the two stretches that are there at a time, and as much
// again for other programs.
func (r *Repository) sortingSpace(ns *Namespace) int64 {
	return 2 * min(sortedBytes(ns.Records, ns.Bytes), 2*r.stretchBytes)
}

// sortingDir returns a directory in which a namespace can be sorted, or "".
func (r *Repository) sortingDir(ns *Namespace) string {
	dir, _ := extsort.TempDir(r.TempDir, r.sortingSpace(ns))
	return dir
}

// Arrange returns records in the order of the plan, for Restore. source returns them in the order of their keys, from Start on. One
// stretch is sorted while the one before it is sent.
func (p *Plan) Arrange(ctx context.Context, source func(context.Context) iter.Seq2[Record, error]) iter.Seq2[Record, error] {
	if p.inKeyOrder() {
		return p.withSteps(source(ctx))
	}
	return func(yield func(Record, error) bool) {
		var sorting sync.WaitGroup
		defer sorting.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		sorted := make(chan *sortedStretch)
		var failure error
		sorting.Go(func() {
			defer close(sorted)
			failure = p.sort(ctx, source(ctx), sorted)
		})
		for s := range sorted {
			more := s.each(yield)
			if s.Close(); !more {
				return
			}
		}
		if failure != nil {
			yield(Record{}, failure)
		}
	}
}

// withSteps gives each record the step that Continue derives from its key. Archived changes are from no part.
func (p *Plan) withSteps(records iter.Seq2[Record, error]) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		step := 0
		for rec, err := range records {
			for step < len(p.stretches)-1 && bytes.Compare(rec.Key, p.stretches[step].to) >= 0 {
				step++
			}
			if rec.step = step; !yield(rec, err) {
				return
			}
		}
	}
}

// inKeyOrder reports whether each step is a part, so that there is nothing to sort.
func (p *Plan) inKeyOrder() bool {
	n := len(p.stretches)
	return n == 0 || p.stretches[n-1].firstStep+p.stretches[n-1].slices == n
}

// sort sorts one stretch after the other. The receiver closes them.
func (p *Plan) sort(ctx context.Context, records iter.Seq2[Record, error], sorted chan<- *sortedStretch) error {
	noFile := func(err error) error {
		return fmt.Errorf("cannot sort the records in a temporary file: %w: set TMPDIR to a directory on a disk with %d MiB free", err, p.repository.sortingSpace(p.namespace)>>20+1)
	}
	dir := p.repository.sortingDir(p.namespace)
	if dir == "" {
		return noFile(errors.New("there is no place for it"))
	}
	var s *sortedStretch
	defer func() {
		if s != nil {
			s.Close()
		}
	}()
	pass := func() error {
		if s == nil {
			return nil
		}
		for i := range s.buffers {
			if err := s.flush(i); err != nil {
				return noFile(err)
			}
		}
		s.buffers, s.joined = nil, nil
		select {
		case sorted <- s:
			s = nil
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	left := p.stretches
	for rec, err := range records {
		for err = cmp.Or(err, ctx.Err()); err == nil && len(left) > 1 && bytes.Compare(rec.Key, left[0].to) >= 0; left = left[1:] {
			err = pass()
		}
		if err != nil {
			return err
		}
		if s == nil {
			file, err := extsort.NewSpool(dir, p.repository.codec())
			if err != nil {
				return noFile(err)
			}
			s = &sortedStretch{stretch: &left[0], Spool: file, buffers: make([]sliceBuffer, left[0].slices), blocks: make([][]sliceBlock, left[0].slices)}
		}
		if slice := s.sliceOf(rec.Key); s.firstStep+slice >= p.first {
			if err := s.add(slice, rec); err != nil {
				return noFile(err)
			}
		}
	}
	return pass()
}

// sortedStretch is a temporary file with the records of a stretch. Each block has records of one slice, in the order of their keys.
type sortedStretch struct {
	*stretch
	*extsort.Spool
	buffers []sliceBuffer
	joined  []byte         // a buffer on its way to the file
	blocks  [][]sliceBlock // by slice
}

// sliceBuffer has keys and values as a layer has them.
type sliceBuffer struct{ keys, values []byte }

// sliceBlock is a sliceBuffer in the file: the keys, then the values.
type sliceBlock struct {
	extsort.Block
	keysBytes int
}

func (s *sortedStretch) add(slice int, rec Record) error {
	b := &s.buffers[slice]
	b.keys = appendEntry(b.keys, &entry{key: rec.Key, version: rec.Version, expiresAt: rec.ExpiresAt, length: len(rec.Value)})
	if b.values = append(b.values, rec.Value...); len(b.keys)+len(b.values) < sliceBuffersBytes/s.slices {
		return nil
	}
	return s.flush(slice)
}

func (s *sortedStretch) flush(slice int) error {
	b := s.buffers[slice]
	if len(b.keys) == 0 {
		return nil
	}
	s.joined = append(append(s.joined[:0], b.keys...), b.values...)
	at, err := s.Write(s.joined)
	s.blocks[slice] = append(s.blocks[slice], sliceBlock{at, len(b.keys)})
	if s.buffers[slice] = (sliceBuffer{b.keys[:0], b.values[:0]}); len(s.joined) > 2*sliceBuffersBytes/s.slices {
		s.buffers[slice] = sliceBuffer{} // one that a large value has grown must not stay
	}
	return err
}

// each yields the records slice by slice, and reports whether more is wanted.
func (s *sortedStretch) each(yield func(Record, error) bool) bool {
	for slice, blocks := range s.blocks {
		for _, at := range blocks {
			entries, err := s.entries(at)
			if err != nil {
				yield(Record{}, err)
				return false
			}
			for _, e := range entries {
				if !yield(Record{e.key, e.value, e.version, e.expiresAt, s.firstStep + slice}, nil) {
					return false
				}
			}
		}
	}
	return true
}

func (s *sortedStretch) entries(at sliceBlock) ([]entry, error) {
	b, err := s.Read(at.Block)
	if err != nil {
		return nil, err
	}
	entries, err := decodeEntries(b[:at.keysBytes])
	if err == nil {
		err = addValues(entries, b[at.keysBytes:])
	}
	if err != nil {
		return nil, extsort.Unreadable(err)
	}
	return entries, nil
}
