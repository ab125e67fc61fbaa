package sweeper

import (
	"bytes"
	"encoding/binary"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/varint"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

// A program is programMark, and then keys of pages and segments, each after its length. Its reply is the mark, and the number of pages that it
// has deleted as a uvarint. Nodes of format 4 send the pages of one value after olderMark, and would not check each of several values.
const programMark, olderMark = 0x7d, 0x7f

// Owns reports whether a program is for Interpret.
func Owns(program []byte) bool {
	return len(program) > 0 && (program[0] == programMark || program[0] == olderMark)
}

// maxReclaimSteps bounds the pages and members that a program visits for trash pages. The next pass finds those that it leaves.
const maxReclaimSteps = 4096

// Interpret runs a program of a sweeper within a round. It deletes segments, and the pages of values that are not live. It reclaims the
// trash pages of live values.
func Interpret(program []byte, tx *coordinator.Tx) (_ caspaxos.Verdict, reply []byte) {
	s := &sweep{tx: tx}
	if s.run(program[1:]) != nil {
		return caspaxos.Declined, nil
	}
	return caspaxos.Applied, binary.AppendUvarint([]byte{programMark}, uint64(s.deleted))
}

// sweep is a program that runs.
type sweep struct {
	tx      *coordinator.Tx
	budget  collection.Budget
	deleted int
}

func (s *sweep) run(keys []byte) (err error) {
	defer collection.Catch(&err)
	var pages [][]byte
	for in := (varint.Reader{Rest: keys}); len(in.Rest) > 0; {
		if key := in.Bytes(); !partition.IsPage(key) {
			check(s.tx.DeleteSegment(key))
		} else if len(pages) > 0 && !bytes.Equal(idOf(key), idOf(pages[0])) {
			s.sweepValue(pages)
			pages = [][]byte{key}
		} else {
			pages = append(pages, key)
		}
	}
	if len(pages) > 0 {
		s.sweepValue(pages)
	}
	return nil
}

func idOf(page []byte) []byte {
	id, _ := partition.SplitPageKey(page)
	return id
}

// sweepValue handles some pages of one value.
func (s *sweep) sweepValue(pages [][]byte) {
	id := idOf(pages[0])
	if owner := s.Page(s.tx.Rule().PageKey(pages[0], id, partition.OwnerPage)); owner != nil && !mutant.On("live-pages-swept") {
		if value := s.Page(owner); bytes.Equal(partition.CompoundOf(value).ID, id) {
			if err := s.reclaim(owner, value, pages); err != collection.ErrDamaged { // that must not hold up the other values
				check(err)
			}
			return
		}
	}
	for _, key := range pages {
		if s.Page(key) != nil {
			s.SetPage(key, nil)
			s.deleted++
		}
	}
}

func (s *sweep) reclaim(owner, value []byte, pages [][]byte) (err error) {
	defer collection.Catch(&err)
	space := &collection.Space{Store: s, Rule: s.tx.Rule(), Budget: &s.budget}
	c, deleted := space.Open(owner, value), 0
	for _, key := range pages {
		if _, number := partition.SplitPageKey(key); number >= collection.FirstTrashPage && s.budget.Steps+deleted < maxReclaimSteps {
			deleted += c.Reclaim(number)
		}
	}
	if value = c.SaveReclaimed(); value != nil {
		check(s.tx.Put(owner, value, record.KeepsExpiry, 0, true))
	}
	s.deleted += deleted
	s.budget.Step(deleted)
	return nil
}

func check(err error) {
	if err != nil {
		collection.Fail(err)
	}
}

// Page implements collection.Store.
func (s *sweep) Page(key []byte) []byte {
	row, err := s.tx.Get(key)
	if check(err); row.Kind == record.Value && row.Payload == nil {
		return []byte{}
	}
	return row.Payload
}

// SetPage implements collection.Store.
func (s *sweep) SetPage(key, page []byte) {
	check(s.tx.Put(key, page, record.NeverExpires, 0, true))
}
