package collection

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"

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
}

type page struct {
	content []byte
	changed bool
}

func (p *pages) key(number uint64) []byte { return p.of.space.Rule.PageKey(p.of.key, p.id, number) }

func (p *pages) keep(number uint64, content page) {
	if p.known == nil {
		p.known = map[uint64]page{}
	}
	p.known[number] = content
}

// Read implements btree.Pages.
func (p *pages) Read(number uint64) []byte {
	p.of.space.Step()
	known, ok := p.known[number]
	if !ok {
		known.content = p.of.space.Store.Page(p.key(number))
		p.keep(number, known)
	}
	return known.content
}

// Write implements btree.Pages.
func (p *pages) Write(number uint64, content []byte) {
	space := p.of.space
	if old := p.known[number]; old.changed {
		space.changedBytes -= len(old.content)
	}
	if space.changedBytes += len(content); space.changedBytes > maxChangedBytes {
		Fail(ErrTooMuchWork)
	}
	p.keep(number, page{content, content != nil || number <= p.lastStored})
}

// Allocate implements btree.Pages.
func (p *pages) Allocate() uint64 {
	p.last++
	return p.last
}

// save writes the changes. A collection has an ID and an owner page exactly while it has other pages.
func (p *pages) save() {
	paged := p.of.paged()
	switch {
	case paged && p.id == nil:
		p.id = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(nil, rand.Uint64()), rand.Uint32())
		p.Write(partition.OwnerPage, bytes.Clone(p.of.key))
	case !paged && p.id != nil:
		p.Write(partition.OwnerPage, nil)
	}
	for number, page := range p.known {
		if page.changed && (number > p.lastStored || !mutant.On("page-not-written-again")) {
			p.of.space.Store.SetPage(p.key(number), page.content)
		}
	}
	if p.known, p.lastStored = nil, p.last; !paged {
		*p = pages{of: p.of}
	}
}
