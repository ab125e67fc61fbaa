package backup

import (
	"bytes"
	"context"
	"fmt"
	"iter"
	"sync"
)

// ahead is how many parts are read before they are needed.
const ahead = 3

// loaded is a part that is being read.
type loaded struct {
	number  int
	entries []entry
	err     error
	done    chan struct{}
}

// Records returns the records of a namespace whose keys begin with a prefix, in the order of their keys. It checks everything
// that it reads.
func (r *Repository) Records(ctx context.Context, ns *Namespace, prefix []byte) iter.Seq2[Record, error] {
	return r.RecordsFrom(ctx, ns, prefix, nil)
}

// RecordsFrom is Records without the parts that end at a key or before it.
func (r *Repository) RecordsFrom(ctx context.Context, ns *Namespace, prefix, start []byte) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		var loading sync.WaitGroup
		defer loading.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		next, stop := iter.Pull2(r.partsWith(ctx, ns, prefix))
		defer stop()
		var queue []*loaded
		number := 0
		begin := func() {
			for len(queue) <= ahead {
				p, err, ok := next()
				if !ok {
					return
				}
				if number++; p.to != nil && bytes.Compare(p.to, start) <= 0 {
					continue
				}
				l := &loaded{number: number, err: err, done: make(chan struct{})}
				queue = append(queue, l)
				if err != nil {
					close(l.done)
					return
				}
				loading.Go(func() {
					defer close(l.done)
					l.entries, l.err = r.load(ctx, p)
				})
			}
		}
		for begin(); len(queue) > 0; begin() {
			l := queue[0]
			queue = queue[1:]
			<-l.done
			if l.err != nil {
				yield(Record{}, l.err)
				return
			}
			for _, e := range l.entries {
				if bytes.HasPrefix(e.key, prefix) && !yield(Record{e.key, e.value, e.version, e.expiresAt, l.number}, nil) {
					return
				}
			}
		}
	}
}

// load reads a part, and checks that it has the records that it had when it was written.
func (r *Repository) load(ctx context.Context, p bounded) ([]entry, error) {
	entries, err := r.entries(ctx, p.Layers, p.From, p.to, true)
	if err == nil && sumOf(entries) != p.Sum {
		err = fmt.Errorf("the part from key %q on %w: its records do not fit its hash", p.From, ErrDamaged)
	}
	return entries, err
}

// partsWith returns the parts of a namespace that may have keys with a prefix.
func (r *Repository) partsWith(ctx context.Context, ns *Namespace, prefix []byte) iter.Seq2[bounded, error] {
	return func(yield func(bounded, error) bool) {
		for p, err := range r.parts(ctx, ns) {
			switch {
			case err == nil && p.to != nil && bytes.Compare(p.to, prefix) <= 0:
				continue
			case err == nil && bytes.Compare(p.From, prefix) > 0 && !bytes.HasPrefix(p.From, prefix):
				return
			case !yield(p, err):
				return
			}
		}
	}
}

// Verify reads all records of a backup, and returns how many there are.
func (r *Repository) Verify(ctx context.Context, m *Manifest, progress *Progress) (records int64, _ error) {
	for i := range m.Namespaces {
		ns, before := &m.Namespaces[i], records
		for rec, err := range r.Records(ctx, ns, nil) {
			if err == nil && m.MayHaveLabels(ns) && rec.LooksLikeLabel() {
				err = errLabel(rec)
			}
			if err != nil {
				return records, fmt.Errorf("backup %s, namespace %s: %w", m.ID, ns.Name, err)
			}
			records++
			progress.Records.Add(1)
			progress.Bytes.Add(rec.size())
		}
		if records-before != ns.Records {
			return records, fmt.Errorf("backup %s, namespace %s: %d records were found, and it has %d", m.ID, ns.Name, records-before, ns.Records)
		}
	}
	return records, nil
}
