package collection

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"

	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
)

// pages are the btree.Pages of a collection. A number is used once, so a tree never meets the tombstones of earlier pages.
type pages struct {
	of *Collection
	id []byte
	// last is the greatest number, and lastStored what that was when the collection was opened.
	last, lastStored uint64
	known            map[uint64]page
	knownBytes       int
}

type page struct {
	content []byte
	changed bool
}

func (p *pages) key(number uint64) []byte {
	return p.of.space.Rule.PageKey(p.of.storedKey(), p.id, number)
}

func (p *pages) keep(number uint64, content page) {
	if p.known == nil {
		p.known = map[uint64]page{}
	}
	p.knownBytes += len(content.content) - len(p.known[number].content)
	if p.known[number] = content; p.knownBytes > maxKnownBytes {
		p.of.space.Flushed = p.flush() || p.of.space.Flushed
	}
}

// maxKnownBytes is after how many bytes the pages are written and forgotten, so that a command can pass over more than fits into memory.
var maxKnownBytes = metamorphic.Limit("collection.maxKnownBytes", 32<<20, 16<<10)

// Read implements btree.Pages.
func (p *pages) Read(number uint64) []byte {
	p.of.space.Step(1)
	known, ok := p.known[number]
	if !ok {
		known.content = p.of.space.Store.Page(p.key(number))
		p.keep(number, known)
	}
	return known.content
}

// Write implements btree.Pages.
func (p *pages) Write(number uint64, content []byte) {
	if content != nil && bytes.Equal(content, p.known[number].content) { // as after a split at an end
		return
	}
	p.keep(number, page{content, content != nil || number <= p.lastStored || number >= FirstTrashPage})
}

// Allocate implements btree.Pages.
func (p *pages) Allocate() uint64 {
	p.last++
	return p.last
}

// save writes the changes. A collection has an ID and an owner page exactly while it has other pages.
func (p *pages) save() {
	paged := p.of.Paged()
	if paged {
		p.identify()
	} else if p.id != nil {
		p.Write(partition.OwnerPage, nil)
	}
	if p.flush(); !paged {
		*p = pages{of: p.of}
	}
}

// identify gives the collection an ID, unless it has one.
func (p *pages) identify() {
	if p.id == nil {
		p.id = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(nil, rand.Uint64()), rand.Uint32())
		p.store(partition.OwnerPage, bytes.Clone(p.of.storedKey()), true)
	}
}

func (p *pages) store(number uint64, content []byte, isNew bool) {
	key, store := p.key(number), p.of.space.Store
	if creator, ok := store.(Creator); ok && isNew {
		creator.Create(key)
	}
	store.SetPage(key, content)
}

// flush writes the pages that have changed, forgets all, and reports whether it has written one.
func (p *pages) flush() (wrote bool) {
	for number, page := range p.known {
		if page.changed && (number > p.lastStored || !mutant.On("page-not-written-again")) {
			p.identify()
			p.store(number, page.content, p.lastStored < number && number <= p.last)
			wrote = true
		}
	}
	p.known, p.knownBytes, p.lastStored = nil, 0, p.last
	return wrote
}
