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
	"github.com/kvasirdb/kvasir/internal/redis/database"
)

// A program is programMark, and then keys of pages and segments, each after its length. Its reply is the mark, and as uvarints the number of pages that it
// has deleted and of expired fields that it has left. Nodes of format 4 send the pages of one value after olderMark, and would not check each of several values.
const programMark, olderMark = 0x7d, 0x7f

// Owns reports whether a program is for Interpret.
func Owns(program []byte) bool {
	return len(program) > 0 && (program[0] == programMark || program[0] == olderMark)
}

// maxReclaimSteps bounds the pages and members that a program visits for trash pages. The next pass finds those that it leaves.
const maxReclaimSteps = 4096

// Interpret runs a program of a sweeper within a round. It deletes segments, and the pages of values that are not live. It reclaims the
// trash pages of live values, and removes the expired fields that timers stand for.
func Interpret(program []byte, tx *coordinator.Tx) (_ caspaxos.Verdict, reply []byte) {
	s := &sweep{tx: tx}
	if s.run(program[1:]) != nil {
		return caspaxos.Declined, nil
	}
	return caspaxos.Applied, binary.AppendUvarint(binary.AppendUvarint([]byte{programMark}, uint64(s.deleted)), uint64(s.left))
}

// sweep is a program that runs.
type sweep struct {
	tx     *coordinator.Tx
	budget collection.Budget
	// deleted counts pages, and left the expired fields that are still stored.
	deleted, left int
}

func (s *sweep) run(keys []byte) (err error) {
	defer collection.Catch(&err)
	var pages, timers [][]byte
	for in := (varint.Reader{Rest: keys}); len(in.Rest) > 0; {
		if key := in.Bytes(); !partition.IsPage(key) {
			check(s.tx.DeleteSegment(key))
		} else if partition.IsTimer(key) {
			timers = append(timers, key)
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
	for _, timer := range timers {
		if err := s.fire(timer, max(maxRemovedFields/len(timers), 1)); err == collection.ErrDamaged { // that must not hold up the others
			s.SetPage(timer, nil)
		} else {
			check(err)
		}
	}
	return nil
}

// maxRemovedFields is how many expired fields a program removes one by one. Its hashes share that number, so a large one delays no other.
const maxRemovedFields = 512

// fire removes up to so many expired fields from the hash of a timer. It deletes the timer, unless that is still the one of the hash.
func (s *sweep) fire(timer []byte, fields int) (err error) {
	defer collection.Catch(&err)
	key := s.Page(timer)
	if key == nil {
		return nil
	}
	if !s.tx.InPartition(key) { // a raw request has written the timer
		return collection.ErrDamaged
	}
	value := s.Page(key)
	if !isTimerOf(s.tx.Rule(), timer, owner{key, value}) {
		s.SetPage(timer, nil)
		return nil
	}
	hash := s.space().Open(key, value)
	removed, left := hash.RemoveExpired(fields)
	if removed == 0 { // the time of the round is behind the sweeper's
		s.left++
		return nil
	}
	hash.Event = "hexpired"
	check(s.tx.Put(key, hash.Save(), record.KeepsExpiry, 0, true))
	s.left += left
	return nil
}

func (s *sweep) space() *collection.Space {
	return &collection.Space{Store: s, Rule: s.tx.Rule(), Database: database.Verbatim, Budget: &s.budget}
}

// NowMillis implements collection.Clock.
func (s *sweep) NowMillis() int64 {
	now, err := s.tx.Now()
	check(err)
	return now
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
	c, deleted := s.space().Open(owner, value), 0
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
