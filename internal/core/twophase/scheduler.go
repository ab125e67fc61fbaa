package twophase

import (
	"errors"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/partition"
)

// MaxPartitions is how many partitions a program can use. All shards of a namespace fit.
const MaxPartitions = partition.MaxShards

// maxPrograms is how many programs a batch has. With the other requests of a round, their outcomes fit into the ledger of one head.
var maxPrograms = metamorphic.Limit("twophase.maxPrograms", 96, 2)

// After these errors, nothing was written.
var (
	ErrManyPartitions = errors.New("the program uses too many partitions")
	ErrSlow           = errors.New("the partitions answer too slowly for a transaction across them")
)

// Scheduler gives each partition of a namespace to one batch at a time (rule 10). The zero value has no programs. It is not safe for
// concurrent use.
type Scheduler struct {
	waiting []*Program
	owners  map[string]*Batch
}

// Batch is the programs of one transaction.
type Batch struct {
	Programs []*Program
	// Heads are those of the partitions that it has.
	Heads [][]byte
}

// Add lets a program wait behind the others. It reports false if Next cannot have a new batch because of that.
func (s *Scheduler) Add(p *Program) (mayBegin bool) {
	s.waiting = append(s.waiting, p)
	return !slices.ContainsFunc(p.Heads, func(head []byte) bool { return s.owners[string(head)] != nil })
}

// Remove reports whether a program was waiting, which it then no longer does.
func (s *Scheduler) Remove(p *Program) bool {
	i := slices.Index(s.waiting, p)
	if i >= 0 {
		s.waiting = slices.Delete(s.waiting, i, i+1)
	}
	return i >= 0
}

// Next returns a batch that can begin, or nil. That is the oldest program whose partitions are free, with the later ones that share a
// partition with it. A program that has to wait reserves its partitions, so later ones cannot starve it.
func (s *Scheduler) Next() *Batch {
	b, reserved := &Batch{}, map[string]bool{}
	rest := s.waiting[:0]
	for _, p := range s.waiting {
		isTaken, isShared := false, false
		for _, head := range p.Heads {
			owner := s.owners[string(head)]
			isTaken = isTaken || reserved[string(head)] || owner != nil && owner != b
			isShared = isShared || owner == b
		}
		switch {
		case !isTaken && (len(b.Programs) == 0 || isShared && b.fits(p)):
			b.Programs = append(b.Programs, p)
			s.Claim(b, p.Heads)
			continue
		case isTaken || isShared:
			for _, head := range p.Heads {
				reserved[string(head)] = reserved[string(head)] || s.owners[string(head)] != b
			}
		}
		rest = append(rest, p)
	}
	clear(s.waiting[len(rest):])
	s.waiting = rest
	if len(b.Programs) == 0 {
		return nil
	}
	return b
}

func (b *Batch) fits(p *Program) bool {
	hasRoom := len(b.Programs) < maxPrograms && len(b.Heads)+len(p.Heads) <= 2*MaxPartitions
	return hasRoom && !p.IsLarge && !b.Programs[0].IsLarge
}

// Claim gives a batch further partitions, and reports false if another batch has one of them.
func (s *Scheduler) Claim(b *Batch, heads [][]byte) bool {
	if slices.ContainsFunc(heads, func(head []byte) bool { return s.owners[string(head)] != nil && s.owners[string(head)] != b }) {
		return false
	}
	if s.owners == nil {
		s.owners = map[string]*Batch{}
	}
	for _, head := range heads {
		if s.owners[string(head)] == nil {
			s.owners[string(head)] = b
			b.Heads = append(b.Heads, head)
		}
	}
	return true
}

// Retry lets programs that need another batch wait before the others.
func (s *Scheduler) Retry(again []*Program) { s.waiting = slices.Insert(s.waiting, 0, again...) }

// IsIdle reports whether no batch has a partition.
func (s *Scheduler) IsIdle() bool { return len(s.owners) == 0 }

// End frees the partitions of a batch that has decided.
func (s *Scheduler) End(b *Batch) {
	for _, head := range b.Heads {
		delete(s.owners, string(head))
	}
}
