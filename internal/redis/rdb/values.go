package rdb

import (
	"cmp"
	"fmt"
	"math"
	"strconv"
)

// The kinds of values. Those from kindHashExpiringDraft on are Redis' own: in Valkey, that number is kindValkeyHashExpiring.
const (
	kindString = iota
	kindList
	kindSet
	kindSortedSetText
	kindHash
	kindSortedSet
	kindModuleDraft
	kindModule
	_
	kindZipmap
	kindListZiplist
	kindIntset
	kindSortedSetZiplist
	kindHashZiplist
	kindQuicklistOfZiplists
	kindStream1
	kindHashListpack
	kindSortedSetListpack
	kindQuicklist
	kindStream2
	kindSetListpack
	kindStream3
	kindHashExpiringDraft
	_
	kindHashExpiring
	kindHashListpackExpiring
	kindStream4
	kindStream5

	kindValkeyHashExpiring = kindHashExpiringDraft
)

// value reads a value into pieces.
func (r *reader) value(kind byte) {
	if r.valkey && kind > kindValkeyHashExpiring {
		r.unknown(kind)
	}
	switch kind {
	case kindString:
		if r.piece.Value = r.bytes(); r.piece.Value != nil {
			r.piece.Type = "string"
		}
	case kindList:
		r.each("list", func() { r.add(r.text()) })
	case kindListZiplist:
		r.unpack("list", r.ziplist())
	case kindQuicklistOfZiplists:
		r.each("list", func() { r.unpack("list", r.ziplist()) })
	case kindQuicklist:
		r.each("list", r.quicklistNode)
	case kindSet:
		r.each("set", func() { r.add(r.text()) })
	case kindIntset:
		r.piece.Type = "set"
		r.intset()
	case kindSetListpack:
		r.unpack("set", r.listpack())
	case kindSortedSet:
		r.each("zset", func() { r.add(r.text(), r.score(math.Float64frombits(uint64(r.millis())))) })
	case kindSortedSetText:
		r.each("zset", func() { r.add(r.text(), r.textScore()) })
	case kindSortedSetZiplist:
		r.unpack("zset", r.ziplist())
	case kindSortedSetListpack:
		r.unpack("zset", r.listpack())
	case kindHash:
		r.each("hash", func() { r.add(r.text(), r.text()) })
	case kindHashZiplist:
		r.unpack("hash", r.ziplist())
	case kindHashListpack:
		r.unpack("hash", r.listpack())
	case kindValkeyHashExpiring, kindHashExpiring, kindHashListpackExpiring:
		r.expiringHash(kind)
	case kindStream1, kindStream2, kindStream3, kindStream4, kindStream5:
		r.stream(kind)
	case kindModule:
		r.piece.Lacks = fmt.Sprintf("it has the type %s of a module, which Kvasir lacks", moduleName(r.length()))
		r.skipModule()
	default:
		r.unknown(kind)
	}
}

// each reads a count, and that many items.
func (r *reader) each(of string, item func()) {
	r.piece.Type = of
	for range r.length() {
		item()
	}
}

func (r *reader) unpack(of string, p *packed) {
	for r.piece.Type = of; p.more(); {
		switch of {
		case "hash":
			r.add(p.word(), p.word())
		case "zset":
			r.add(p.word(), r.parsedScore(p.word()))
		default:
			r.add(p.word())
		}
	}
}

func (r *reader) quicklistNode() {
	switch r.length() {
	case 1:
		r.add(r.text())
	case 2:
		r.unpack("list", r.listpack())
	default:
		r.damaged("a part of a list has an unknown form")
	}
}

func (r *reader) score(f float64) string {
	if math.IsNaN(f) {
		r.damaged("a score is not a number")
	}
	return strconv.FormatFloat(f, 'g', -1, 64)
}

func (r *reader) parsedScore(text string) string {
	f, err := strconv.ParseFloat(text, 64)
	if err != nil {
		f = math.NaN()
	}
	return r.score(f)
}

func (r *reader) textScore() string {
	size := r.byte()
	if size >= 253 {
		return r.score([...]float64{math.NaN(), math.Inf(1), math.Inf(-1)}[size-253])
	}
	return r.parsedScore(string(r.fixed(uint64(size))))
}

// addField adds a field that expires at a time, or never if that is 0.
func (r *reader) addField(name, value string, expiresAt int64) {
	switch {
	case expiresAt < 0:
		r.damaged("a field has an impossible expiry")
	case expiresAt == 0:
		r.add(name, value)
	default:
		r.add(name, value, strconv.FormatInt(expiresAt, 10))
	}
}

// valkeyNever is the expiry of a field that has none in Valkey.
const valkeyNever = -1

func (r *reader) expiringHash(kind byte) {
	switch {
	case kind == kindHashListpackExpiring:
		r.millis() // the earliest expiry
		r.piece.Type = "hash"
		for p := r.listpack(); p.more(); {
			r.addField(p.word(), p.word(), p.number())
		}
	case kind == kindHashExpiring:
		earliest := r.millis()
		r.each("hash", func() {
			expiresAt := int64(r.length()) // 0 for never, and otherwise 1 + the time after the earliest
			if expiresAt != 0 {
				expiresAt += earliest - 1
			}
			r.addField(r.text(), r.text(), expiresAt)
		})
	case r.valkey:
		r.each("hash", func() {
			name, value, expiresAt := r.text(), r.text(), r.millis()
			if expiresAt == valkeyNever {
				r.add(name, value)
			} else {
				r.addField(name, value, cmp.Or(expiresAt, 1))
			}
		})
	default:
		r.unknown(kind)
	}
}

// moduleName returns the nine letters in the identifier of a module's type.
func moduleName(id uint64) string {
	const letters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
	var name [9]byte
	for i := range name {
		name[i] = letters[id>>(58-6*i)&63]
	}
	return string(name[:])
}

// skipModule skips what a module has written. Each of its items says what it is.
func (r *reader) skipModule() {
	for lacks := r.piece.Lacks; ; r.piece.Lacks = lacks {
		switch r.length() {
		case 0:
			return
		case 1, 2:
			r.length()
		case 3:
			r.fixed(4)
		case 4:
			r.fixed(8)
		case 5:
			r.bytes()
		default:
			r.damaged("the data of a module has an unknown form")
		}
	}
}
