package crossing

import (
	"bytes"
	"cmp"
	"crypto/sha1"
	"fmt"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// This file observes the Redis commands, transactions and scripts that run within a partition.

// ExceedsTransaction reports whether a transaction over partitions uses too much of its collections. The pages that it writes count
// as keys of its commit.
func ExceedsTransaction(keys, writtenPages, readPageBytes int) bool {
	return writtenPages > MaxPages || keys+writtenPages > txn.MaxKeys || readPageBytes > engine.SmallBytes
}

// Suspects reports whether some commands have to run as a program by themselves, so that a sample can judge them.
func (s *Sampler) Suspects(namespace string, keys [][]byte, traits engine.Traits) bool {
	return s.of(namespace) != nil && (traits.Has(engine.Script) || len(keys) > 1)
}

// Observe returns the rows on which a program is to run, and may replace the keyspace of its environment. done must be called with its error.
func (s *Sampler) Observe(namespace string, p *engine.Program, rows engine.Rows, env *engine.Env) (_ engine.Rows, done func(error)) {
	m := s.of(namespace)
	if m == nil || len(p.Commands) == 0 {
		return rows, func(error) {}
	}
	m.observed.Add(uint64(len(p.Commands)))
	if len(p.Commands) > 1 && !p.Multi { // a pipeline without suspects, whose commands are independent
		for i := range p.Commands {
			m.noteProgram(newObserved(&engine.Program{Commands: p.Commands[i : i+1], Database: p.Database}, rows))
		}
		return rows, func(error) {}
	}
	o := newObserved(p, rows)
	if env.Keyspace != nil {
		env.Keyspace = observedKeyspace{env.Keyspace, o}
	}
	return o, func(err error) {
		if _, exceeded := err.(engine.Exceeded); err == nil || exceeded {
			o.tooLarge = ExceedsTransaction(len(o.footprint.Keys), len(o.pages), o.readBytes) || o.movesMany()
			m.noteProgram(o)
		}
	}
}

func (m *sample) noteProgram(o *observed) {
	var key []byte
	if len(o.footprint.Keys) > 0 {
		key = o.footprint.Keys[0]
	}
	m.note(func() string { return nameOf(o.program) }, key, o.under)
}

// maxUndeclared bounds the keys that are kept of those which a script uses without declaring them.
const maxUndeclared = 1000

// observed are rows that note what a program does with them. That does not depend on a rule.
type observed struct {
	engine.Rows
	program   *engine.Program
	footprint engine.Footprint
	// seen has the declared keys and undeclared, once a script has used a key.
	seen       map[string]bool
	undeclared [][]byte
	// pages are those that the program has written, up to one too many. readBytes is what it has read of pages.
	pages     map[string]bool
	readBytes int
	// tooLarge is set if the program has used more of its collections than a transaction over partitions can.
	tooLarge           bool
	collections, scans bool
}

func newObserved(p *engine.Program, rows engine.Rows) *observed {
	f := p.Footprint()
	return &observed{Rows: rows, program: p, footprint: f, pages: map[string]bool{}, collections: f.Any.Has(engine.Collections)}
}

func (o *observed) Holds(key []byte) bool {
	if o.seen == nil {
		o.seen = map[string]bool{}
		for _, declared := range o.footprint.Keys {
			o.seen[string(declared)] = true
		}
	}
	held := o.Rows.Holds(key)
	if !database.IsInternal(key) && !o.seen[string(key)] && len(o.undeclared) < maxUndeclared {
		o.seen[string(key)] = true
		o.undeclared = append(o.undeclared, bytes.Clone(key))
	}
	return held
}

func (o *observed) Get(key []byte) (engine.Row, error) {
	row, err := o.Rows.Get(key)
	if partition.IsPage(key) {
		o.readBytes += len(key) + len(row.Value)
	}
	o.collections = o.collections || partition.IsCompound(row.Value)
	return row, err
}

func (o *observed) Put(key, value []byte, expiry engine.Expiry, frees bool) error {
	if partition.IsPage(key) && len(o.pages) <= MaxPages {
		o.pages[string(key)] = true
	}
	o.collections = o.collections || partition.IsCompound(value)
	return o.Rows.Put(key, value, expiry, frees)
}

func (o *observed) Scan(r engine.Range, yield func(key, value []byte) bool) error {
	o.scans = true
	return o.Rows.Scan(r, yield)
}

// outsider returns one of some keys that does not share the partition of a first key, or nil.
func outsider(rule partition.Rule, first []byte, keys [][]byte) []byte {
	home, _ := rule.Of(first)
	for _, key := range keys {
		if p, _ := rule.Of(key); !bytes.Equal(p, home) {
			return key
		}
	}
	return nil
}

// under returns what the program would do under a rule. It follows the plans of the Redis port.
func (o *observed) under(rule partition.Rule) verdict {
	f := &o.footprint
	lone := !o.program.Multi && len(o.program.Commands) == 1
	var keys, stray [][]byte // the first key, and one that is in another partition
	if len(f.Keys) > 0 {
		keys = f.Keys[:1:1]
		if other := outsider(rule, keys[0], f.Keys); other != nil {
			stray = [][]byte{keys[0], other}
		}
	}
	switch undeclared := o.lostKey(rule, stray != nil); {
	case rule.IsKeyspace(): // the program locks the shards that it uses, whichever these are
		if stray == nil && undeclared != nil {
			stray = append(keys, undeclared)
		}
		return verdict{crosses: rule.Shards() > 0 && (stray != nil || o.scans), keys: stray}
	case o.collections && !rule.Groups():
		return verdict{failure: "collections need a partition rule other than key", keys: keys}
	case undeclared != nil:
		return verdict{failure: "it uses a key that is not among its KEYS", keys: append(keys, undeclared)}
	case o.scans && (!lone || f.Any.Has(engine.Script)):
		return verdict{failure: "it has KEYS, SCAN or DBSIZE within a transaction or script", keys: keys}
	case stray == nil:
		return verdict{}
	case len(f.Keys) > txn.MaxKeys:
		return verdict{failure: fmt.Sprintf("it has more than %d keys", txn.MaxKeys), keys: stray}
	case f.Bytes > txn.MaxBytes || sizeOf(f.Keys) > txn.MaxKeyBytes:
		return verdict{failure: "its keys or values are too large for a transaction", keys: stray}
	case o.tooLarge:
		return verdict{failure: "its collections are too large", keys: stray}
	}
	return verdict{crosses: true, keys: stray}
}

// lostKey returns an undeclared key that a script could no longer use, or nil. It may use those of the one partition of its declared keys.
func (o *observed) lostKey(rule partition.Rule, crosses bool) []byte {
	switch {
	case len(o.undeclared) == 0:
		return nil
	case crosses || len(o.footprint.Keys) == 0:
		return o.undeclared[0]
	}
	return outsider(rule, o.footprint.Keys[0], o.undeclared)
}

func sizeOf(keys [][]byte) (sizeBytes int) {
	for _, key := range keys {
		sizeBytes += len(key)
	}
	return sizeBytes
}

// membersPerPage is about how many small members a page has.
const membersPerPage = 50

// movesMany reports whether the program has renamed a large collection. Within a partition that writes one page, and else all.
func (o *observed) movesMany() bool {
	for _, args := range o.program.Commands {
		if name := engine.Find(args).Name; name == "rename" || name == "renamenx" {
			var members int
			row, _ := o.Rows.Get(o.program.Database.Stored(args[2])) // the program has read it
			label := partition.Shown(row.Value)
			_, _ = fmt.Sscanf(string(label), "("+partition.LabelType(label)+" of %d)", &members) // a string has no members
			if members > MaxPages*membersPerPage {
				return true
			}
		}
	}
	return false
}

// nameOf returns the names of a program's commands.
func nameOf(p *engine.Program) string {
	var names []string
	for _, args := range p.Commands {
		name := strings.ToUpper(engine.Find(args).Name)
		switch {
		case strings.HasPrefix(name, "EVALSHA"):
			name = fmt.Sprintf("EVAL %.8s", bytes.ToLower(args[1]))
		case strings.HasPrefix(name, "EVAL"):
			name = fmt.Sprintf("EVAL %.4x", sha1.Sum(args[1]))
		}
		if !slices.Contains(names, name) && len(names) < 8 {
			names = append(names, name)
		}
	}
	if p.Multi {
		return "MULTI " + cmp.Or(strings.Join(names, ", "), "-")
	}
	return names[0]
}
