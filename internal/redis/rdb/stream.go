package rdb

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"strconv"
)

type id struct{ millis, sequence uint64 }

func (i id) String() string { return fmt.Sprintf("%d-%d", i.millis, i.sequence) }

func (i id) compare(o id) int {
	return cmp.Or(cmp.Compare(i.millis, o.millis), cmp.Compare(i.sequence, o.sequence))
}

func (r *reader) id() id { return id{r.length(), r.length()} }

const idBytes = 16

func (r *reader) rawID(b []byte) id {
	if len(b) != idBytes {
		r.damaged("the ID of a stream's entry has a wrong size")
	}
	return id{binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:])}
}

// The flags of an entry.
const (
	entryDeleted    = 1
	entrySameFields = 2
)

// maxWords and maxPending bound what is held of a stream: the words of an entry, and the pending entries of a group.
const (
	maxWords   = 1 << 20
	maxPending = 1 << 21
)

func (r *reader) stream(kind byte) {
	var last *id
	r.each("stream", func() {
		if base, p := r.rawID(r.bytes()), r.listpack(); p.more() {
			last = r.entries(base, p, last)
		}
	})
	added, generated, deleted := r.length(), r.id(), id{}
	if kind >= kindStream2 {
		r.id() // that of the first entry
		deleted, added = r.id(), r.length()
	}
	if last != nil && generated.compare(*last) < 0 || added > 1<<62 {
		r.damaged("a stream has an entry after its last one")
	}
	r.add("history", generated.String(), strconv.FormatUint(added, 10), deleted.String())
	r.each("stream", func() { r.group(kind) })
	if kind >= kindStream4 {
		r.producers()
	}
}

// For how many seconds, and how many messages of each producer, a stream remembers unless XCFGSET has changed that.
const defaultProducerSeconds, defaultProducerMessages = 100, 100

// producers reads what a stream remembers for IDMP.
func (r *reader) producers() {
	number := func(n uint64) string { return strconv.FormatUint(min(n, 1<<62), 10) }
	seconds, messages := r.length(), r.length()
	if seconds != defaultProducerSeconds || messages != defaultProducerMessages {
		r.add("idmp", number(seconds), number(messages))
	}
	r.each("stream", func() {
		producer := r.text()
		r.each("stream", func() { r.add("message", producer, r.text(), r.id().String()) })
	})
	r.skipLengths(2) // how many were ever added, and how many were duplicates
}

// entries reads those of a listpack, which have to follow the last one. It returns the one that is the last then.
func (r *reader) entries(base id, p *packed, last *id) *id {
	words := func(perField int64) int {
		n := p.number()
		if n < 1 || n > maxWords/2 {
			r.damaged("an entry of a stream has a wrong number of fields")
		}
		return int(n * perField)
	}
	p.number() // the entries
	p.number() // the deleted ones
	var fields []string
	for range words(1) {
		fields = append(fields, p.word())
	}
	for p.number(); p.more(); p.number() { // each ends with the count of its words
		flags := p.number()
		at := id{base.millis + uint64(p.number()), base.sequence + uint64(p.number())}
		entry := []string{at.String()}
		if flags&entrySameFields != 0 {
			for _, field := range fields {
				entry = append(entry, field, p.word())
			}
		} else {
			for range words(2) {
				entry = append(entry, p.word())
			}
		}
		if flags&entryDeleted != 0 {
			continue
		} else if last != nil && at.compare(*last) <= 0 {
			r.damaged("the entries of a stream are not in order")
		}
		r.add(entry...)
		last = &at
	}
	return last
}

// delivery is a pending entry.
type delivery struct {
	id
	at    int64
	count uint64
}

func (r *reader) group(kind byte) {
	name, last, read := r.text(), r.id(), int64(-1)
	if kind >= kindStream2 {
		read = max(int64(r.length()), -1)
	}
	r.add("group", name, last.String(), strconv.FormatInt(read, 10))
	var pending []delivery
	r.each("stream", func() {
		if d := (delivery{r.rawID(r.fixed(idBytes)), r.millis(), r.length()}); len(pending) < maxPending {
			pending = append(pending, d)
		} else {
			r.piece.Lacks = fmt.Sprintf("a group of the stream has more than %d pending entries: acknowledge some", maxPending)
		}
	})
	find := func() (_ delivery, found bool) {
		i, found := slices.BinarySearchFunc(pending, r.rawID(r.fixed(idBytes)), delivery.compare)
		if found {
			return pending[i], true
		}
		if len(pending) < maxPending {
			r.damaged("a consumer has a pending entry that its group lacks")
		}
		return delivery{}, false
	}
	r.each("stream", func() {
		consumer := r.text()
		if r.millis(); kind >= kindStream3 { // when it was seen, and when it was active
			r.millis()
		}
		r.add("consumer", name, consumer)
		r.each("stream", func() {
			if d, found := find(); found {
				r.add("pending", name, consumer, d.String(), strconv.FormatInt(max(d.at, 0), 10), strconv.FormatUint(min(d.count, 1<<62), 10))
			}
		})
	})
	if kind >= kindStream5 {
		r.each("stream", func() {
			if d, found := find(); found {
				r.add("released", name, d.String(), strconv.FormatUint(min(d.count, math.MaxInt64), 10))
			}
		})
	}
}
