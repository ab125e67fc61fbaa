package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/snapshot"
	"github.com/kvasirdb/kvasir/internal/core/varint"
)

// PendingKeys lists the keys of conditional namespaces whose records a snapshot cannot take as they are: see rule 1 of
// internal/core/snapshot/DESIGN.md.
//
// A commit stores the keys that it adds to the list as one *note*, under a number. Once none of them is pending, another commit
// overwrites the note. So few notes exist, and hardly any outlives its memtable. After a restart, the keys of all notes are pending again.
type PendingKeys struct {
	*engine
	mu struct {
		sync.Mutex
		// byKey goes by the keys of the store.
		byKey    map[string]*pendingKey
		byBallot map[record.Version]*pendingKey
		// spare has the numbers of notes that may be overwritten, and obsolete of those that are to be deleted.
		spare, obsolete []uint64
		lastNumber      uint64
	}
}

type pendingKey struct {
	key string
	// version is the greatest one that was listed, or zero if that is not known. since is when.
	version record.Version
	since   time.Time
	note    *pendingNote
}

type pendingNote struct {
	number uint64
	// keys counts those that are still pending.
	keys int
}

// PendingRule says how a write changes the pending keys.
type PendingRule uint8

const (
	// NeverPending is for plain namespaces, and for copies.
	NeverPending PendingRule = iota
	// PendingProposal is for a record that may not be decided.
	PendingProposal
	// PendingIfUnfinished is for a decided record.
	PendingIfUnfinished
)

func (w *Write) isPending() bool {
	return w.Pending == PendingProposal || w.Pending == PendingIfUnfinished && snapshot.IsUnfinished(w.Decoded)
}

// PendingKey is a key of the list.
type PendingKey struct {
	Place
	Key []byte
	// Version is zero if it is not known.
	Version record.Version
}

func (k *pendingKey) public() PendingKey {
	key := []byte(k.key)
	place, _ := decodePlace(key) // load has checked it
	return PendingKey{place, key[placeKeyLen:], k.version}
}

// notePrefix is short because a lone write has a note to itself. No other name begins with this byte.
var notePrefix = metaKey("\x00")

func noteKey(number uint64) []byte {
	return binary.AppendUvarint(slices.Clip(notePrefix), number)
}

func (p *PendingKeys) load() error {
	p.mu.byKey, p.mu.byBallot = map[string]*pendingKey{}, map[record.Version]*pendingKey{}
	return p.each(notePrefix, successor(notePrefix), func(key, value []byte) (bool, error) {
		number, n := binary.Uvarint(key[len(notePrefix):])
		if n <= 0 {
			return false, fmt.Errorf("%w: key %x", ErrCorrupt, key)
		}
		note := &pendingNote{number: number}
		p.mu.lastNumber = max(p.mu.lastNumber, number)
		for in := (varint.Reader{Rest: value}); len(in.Rest) > 0; {
			listed := in.Bytes()
			if in.Bad || len(listed) < placeKeyLen {
				return false, fmt.Errorf("%w: note %d of pending keys", ErrCorrupt, note.number)
			}
			if p.mu.byKey[string(listed)] == nil && !mutant.On("pending-forgotten") {
				p.add(listed, note, time.Now())
			}
		}
		if note.keys == 0 {
			p.mu.obsolete = append(p.mu.obsolete, note.number)
		}
		return true, nil
	})
}

// REQUIRES: p.mu is held, and the key is not pending.
func (p *PendingKeys) add(key []byte, note *pendingNote, now time.Time) *pendingKey {
	k := &pendingKey{key: string(key), note: note, since: now}
	p.mu.byKey[k.key] = k
	note.keys++
	return k
}

// REQUIRES: p.mu is held.
func (p *PendingKeys) newNote() *pendingNote {
	if n := len(p.mu.spare); n > 0 {
		number := p.mu.spare[n-1]
		p.mu.spare = p.mu.spare[:n-1]
		return &pendingNote{number: number}
	}
	p.mu.lastNumber++
	return &pendingNote{number: p.mu.lastNumber}
}

// remove takes a key off the list. If that was the last one of its note, the note's number is appended to unused.
// REQUIRES: p.mu is held.
func (p *PendingKeys) remove(k *pendingKey, unused *[]uint64) {
	delete(p.mu.byKey, k.key)
	delete(p.mu.byBallot, k.version)
	if k.note.keys--; k.note.keys == 0 {
		*unused = append(*unused, k.note.number)
	}
}

// list adds the pending records of a commit to the list, and a note to its batch.
// REQUIRES: the latches of the keys are held until the batch is applied.
func (p *PendingKeys) list(c *Commit, writes []Write, changed []bool) error {
	if !slices.ContainsFunc(writes, func(w Write) bool { return w.isPending() }) {
		return nil
	}
	var note *pendingNote
	var content []byte
	p.mu.Lock()
	for i := range writes {
		w := &writes[i]
		if !changed[i] || !w.isPending() {
			continue
		}
		k := p.mu.byKey[string(c.keys[i].bytes)]
		if k == nil {
			if note == nil {
				note = p.newNote()
			}
			k, content = p.add(c.keys[i].bytes, note, c.begun), varint.AppendBytes(content, c.keys[i].bytes)
		}
		if w.Decoded.Version.Compare(k.version) > 0 {
			p.setVersion(k, w)
			k.since = c.begun
		}
	}
	p.mu.Unlock()
	if note == nil {
		return nil
	}
	return c.batch.Set(noteKey(note.number), content, nil)
}

// REQUIRES: p.mu is held.
func (p *PendingKeys) setVersion(k *pendingKey, w *Write) {
	if p.mu.byBallot[k.version] == k {
		delete(p.mu.byBallot, k.version)
	}
	k.version = w.Decoded.Version
	if w.Pending == PendingProposal {
		p.mu.byBallot[k.version] = k
	}
}

// noteUnlocked takes a row off the list whose lock a commit has replaced.
// REQUIRES: the batch is applied. Otherwise a crash could leave the lock on disk, and its note overwritten.
func (p *PendingKeys) noteUnlocked(key []byte, w *Write) {
	if !w.NoBallot || w.Pending == NeverPending || w.Decoded.Locked() {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if k := p.mu.byKey[string(key)]; k != nil && !k.version.IsZero() && k.version.Compare(w.Decoded.Version) < 0 {
		p.remove(k, &p.mu.spare)
	}
}

// Confirm takes keys off the list whose latest proposals have these ballots.
func (p *PendingKeys) Confirm(ballots ...record.Version) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, ballot := range ballots {
		if k := p.mu.byBallot[ballot]; k != nil {
			p.remove(k, &p.mu.spare)
		}
	}
}

// Resolved takes a key off the list, unless it has got another record since it was returned.
func (p *PendingKeys) Resolved(key PendingKey) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if k := p.mu.byKey[string(appendRecordKey(nil, key.Namespace, key.Vnode, key.Key))]; k != nil && k.version == key.Version {
		p.remove(k, &p.mu.obsolete) // its commit may have stalled, and would then overwrite a new note with the same number
	}
}

// Adopt lists some keys of a place, and returns when that is on disk.
func (p *PendingKeys) Adopt(place Place, keys [][]byte) error {
	if len(keys) == 0 {
		return nil
	}
	var content []byte
	p.mu.Lock()
	p.mu.lastNumber++
	note := &pendingNote{number: p.mu.lastNumber}
	for _, key := range keys {
		stored := appendRecordKey(nil, place.Namespace, place.Vnode, key)
		if p.mu.byKey[string(stored)] == nil {
			p.add(stored, note, time.Now())
		}
		content = varint.AppendBytes(content, stored)
	}
	p.mu.Unlock()
	return p.commit(func() error { return p.db.Set(noteKey(note.number), content, pebble.Sync) })
}

// Of returns the pending keys of some vnodes of a namespace, which are in order.
func (p *PendingKeys) Of(namespace uint32, vnodes []uint32) (keys [][]byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, k := range p.mu.byKey {
		listed := k.public()
		if _, wanted := slices.BinarySearch(vnodes, listed.Vnode); wanted && listed.Namespace == namespace {
			keys = append(keys, listed.Key)
		}
	}
	return keys
}

// Overdue returns up to limit keys whose records have been pending since before a time.
func (p *PendingKeys) Overdue(before time.Time, limit int) (keys []PendingKey) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, k := range p.mu.byKey {
		if len(keys) < limit && k.since.Before(before) {
			keys = append(keys, k.public())
		}
	}
	return keys
}

// Len returns how many keys are pending.
func (p *PendingKeys) Len() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.mu.byKey)
}

// DeleteUnusedNotes deletes the notes of which no key is pending. It is to be called every few seconds.
func (p *PendingKeys) DeleteUnusedNotes() error {
	p.mu.Lock()
	unused := append(p.mu.obsolete, p.mu.spare...)
	p.mu.obsolete, p.mu.spare = nil, nil
	p.mu.Unlock()
	if len(unused) == 0 {
		return nil
	}
	b := p.db.NewBatch()
	defer b.Close()
	var err error
	for _, number := range unused {
		err = errors.Join(err, b.Delete(noteKey(number), nil))
	}
	return errors.Join(err, p.commit(func() error { return b.Commit(pebble.NoSync) }))
}
