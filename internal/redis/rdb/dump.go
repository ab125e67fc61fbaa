package rdb

import (
	"cmp"
	"encoding/binary"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
)

// Payloads have the oldest version that can express them: that of Redis 5, unless their kind came later.
const plainVersion = 9

// laterVersions are those of Redis 7.0, 7.4, 8.6 and 8.8.
var laterVersions = map[byte]uint16{kindStream2: 10, kindHashExpiring: 12, kindStream4: 13, kindStream5: 14}

// Dump returns the payload for the only piece of a key. Its consumers are said to be seen at a time.
// REQUIRES: the members fit the type. A stream has its entries, its history, and then each group followed by its consumers and pending entries.
// What it remembers of producers comes last.
func Dump(p Piece, nowMillis int64) []byte { return dump(p, nowMillis, kindStream2) }

// DumpForRedis6 is Dump without the counters of streams, which came with Redis 7.
func DumpForRedis6(p Piece, nowMillis int64) []byte { return dump(p, nowMillis, kindStream1) }

func dump(p Piece, nowMillis int64, streamKind byte) []byte {
	kind := map[string]byte{"list": kindList, "set": kindSet, "hash": kindHash, "zset": kindSortedSet, "stream": streamKind}[p.Type]
	switch {
	case kind == kindHash && slices.ContainsFunc(p.Members, expires):
		kind = kindHashExpiring
	case kind == kindStream2 && len(only(p.Members, "released")) > 0:
		kind = kindStream5
	case kind == kindStream2 && len(only(p.Members, "idmp", "message")) > 0:
		kind = kindStream4
	}
	w := writer{kind}
	switch kind {
	case kindHashExpiring:
		w.expiringHash(p.Members)
	case kindString:
		w.text(string(p.Value))
	case kindStream1, kindStream2, kindStream4, kindStream5:
		w.stream(kind, p.Members, nowMillis)
	default:
		w.length(uint64(len(p.Members)))
		for _, m := range p.Members {
			if w.text(m[0]); kind == kindHash {
				w.text(m[1])
			} else if kind == kindSortedSet {
				score, _ := strconv.ParseFloat(m[1], 64)
				w.millis(int64(math.Float64bits(score)))
			}
		}
	}
	b := binary.LittleEndian.AppendUint16(w, cmp.Or(laterVersions[kind], plainVersion))
	return binary.LittleEndian.AppendUint64(b, checksum(0, b))
}

func expires(field []string) bool { return len(field) > 2 }

type writer []byte

func (w *writer) expiringHash(fields [][]string) {
	earliest := int64(math.MaxInt64)
	for _, field := range fields {
		if expires(field) {
			earliest = min(earliest, numberOf(field[2]))
		}
	}
	w.millis(earliest)
	w.length(uint64(len(fields)))
	for _, field := range fields {
		after := int64(0)
		if expires(field) {
			after = numberOf(field[2]) - earliest + 1
		}
		w.length(uint64(after))
		w.text(field[0])
		w.text(field[1])
	}
}

func (w *writer) length(n uint64) {
	switch {
	case n < 1<<6:
		*w = append(*w, byte(n))
	case n < 1<<14:
		*w = binary.BigEndian.AppendUint16(*w, uint16(n|1<<14))
	case n < 1<<32:
		*w = binary.BigEndian.AppendUint32(append(*w, 0x80), uint32(n))
	default:
		*w = binary.BigEndian.AppendUint64(append(*w, 0x81), n)
	}
}

func (w *writer) text(s string) {
	w.length(uint64(len(s)))
	*w = append(*w, s...)
}

func (w *writer) millis(n int64) { *w = binary.LittleEndian.AppendUint64(*w, uint64(n)) }

func numberOf(word string) int64 {
	n, _ := strconv.ParseInt(word, 10, 64)
	return n
}

func idOf(word string) (i id) {
	millis, sequence, _ := strings.Cut(word, "-")
	i.millis, _ = strconv.ParseUint(millis, 10, 64)
	i.sequence, _ = strconv.ParseUint(sequence, 10, 64)
	return i
}

func (w *writer) id(i id) {
	w.length(i.millis)
	w.length(i.sequence)
}

func (i id) raw() []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, i.millis), i.sequence)
}

// sections splits members before each that begins with a word, and leaves out those before the first.
func sections(members [][]string, word string) (all [][][]string) {
	for _, m := range members {
		if m[0] == word {
			all = append(all, nil)
		}
		if len(all) > 0 {
			all[len(all)-1] = append(all[len(all)-1], m)
		}
	}
	return all
}

// only returns the members of a stream that begin with one of some words.
func only(members [][]string, words ...string) (found [][]string) {
	for _, m := range members {
		if slices.Contains(words, m[0]) {
			found = append(found, m)
		}
	}
	return found
}

// nodeEntries is how many entries share a listpack, as in Redis.
const nodeEntries = 100

func (w *writer) stream(kind byte, members [][]string, nowMillis int64) {
	count := slices.IndexFunc(members, func(m []string) bool { return m[0] == "history" })
	entries, history, first := members[:count], members[count], id{}
	w.length(uint64((count + nodeEntries - 1) / nodeEntries))
	for node := range slices.Chunk(entries, nodeEntries) {
		first = idOf(entries[0][0])
		w.text(string(idOf(node[0][0]).raw()))
		w.text(string(listpackOf(node)))
	}
	w.length(uint64(count))
	w.id(idOf(history[1]))
	if kind >= kindStream2 {
		w.id(first)
		w.id(idOf(history[3]))
		w.length(uint64(numberOf(history[2])))
	}
	groups := sections(members, "group")
	w.length(uint64(len(groups)))
	for _, g := range groups {
		w.group(kind, g, nowMillis)
	}
	if kind >= kindStream4 {
		w.producers(members[count:])
	}
}

func (w *writer) producers(members [][]string) {
	seconds, most := int64(defaultProducerSeconds), int64(defaultProducerMessages)
	for _, m := range only(members, "idmp") {
		seconds, most = numberOf(m[1]), numberOf(m[2])
	}
	w.length(uint64(seconds))
	w.length(uint64(most))
	messages, byProducer := only(members, "message"), map[string][][]string{}
	for _, m := range messages {
		byProducer[m[1]] = append(byProducer[m[1]], m)
	}
	w.length(uint64(len(byProducer)))
	for _, producer := range slices.Sorted(maps.Keys(byProducer)) {
		w.text(producer)
		w.length(uint64(len(byProducer[producer])))
		for _, m := range byProducer[producer] {
			w.text(m[2])
			w.id(idOf(m[3]))
		}
	}
	w.length(uint64(len(messages))) // the counters begin again
	w.length(0)
}

func (w *writer) group(kind byte, members [][]string, nowMillis int64) {
	w.text(members[0][1])
	w.id(idOf(members[0][2]))
	if kind >= kindStream2 {
		w.length(uint64(numberOf(members[0][3])))
	}
	pending, released := only(members, "pending"), only(members, "released")
	for _, m := range released {
		pending = append(pending, []string{"pending", m[1], "", m[2], "0", m[3]})
	}
	slices.SortFunc(pending, func(a, b []string) int { return idOf(a[3]).compare(idOf(b[3])) })
	w.length(uint64(len(pending)))
	for _, p := range pending {
		*w = append(*w, idOf(p[3]).raw()...)
		w.millis(numberOf(p[4]))
		w.length(uint64(numberOf(p[5])))
	}
	// A consumer may appear only in its pending entries, if the stream was read while it changed.
	var consumers []string
	owned := map[string][]id{}
	for _, m := range only(members, "consumer", "pending") {
		ids, known := owned[m[2]]
		if !known {
			consumers = append(consumers, m[2])
		}
		if m[0] == "pending" {
			ids = append(ids, idOf(m[3]))
		}
		owned[m[2]] = ids
	}
	w.length(uint64(len(consumers)))
	for _, name := range consumers {
		w.text(name)
		w.millis(nowMillis)
		if kind >= kindStream3 { // when it was active
			w.millis(nowMillis)
		}
		w.length(uint64(len(owned[name])))
		for _, i := range owned[name] {
			*w = append(*w, i.raw()...)
		}
	}
	if kind >= kindStream5 {
		w.length(uint64(len(released)))
		for _, m := range released {
			*w = append(*w, idOf(m[2]).raw()...)
		}
	}
}

// listpack is one that is being written.
type listpack struct {
	b     []byte
	words int
}

func (l *listpack) add(head []byte, text string) {
	size := len(head) + len(text)
	l.b, l.words = append(append(l.b, head...), text...), l.words+1
	for i, n := 0, backLengthBytes(size); i < n; i++ {
		l.b = append(l.b, byte(size>>(7*(n-1-i)))&0x7f|byte(min(i, 1))<<7)
	}
}

func (l *listpack) numbers(all ...int64) {
	for _, n := range all {
		if 0 <= n && n < 128 {
			l.add([]byte{byte(n)}, "")
		} else {
			l.add(binary.LittleEndian.AppendUint64([]byte{0xf4}, uint64(n)), "")
		}
	}
}

func (l *listpack) text(s string) {
	if len(s) < 64 {
		l.add([]byte{0x80 | byte(len(s))}, s)
	} else {
		l.add(binary.LittleEndian.AppendUint32([]byte{0xf0}, uint32(len(s))), s)
	}
}

// listpackOf returns the node of a stream for some entries. None shares its fields with the node.
func listpackOf(entries [][]string) []byte {
	l, base := listpack{b: make([]byte, 6)}, idOf(entries[0][0])
	l.numbers(int64(len(entries)), 0, 1)
	l.text(entries[0][1])
	l.numbers(0)
	for _, e := range entries {
		at := idOf(e[0])
		l.numbers(0, int64(at.millis-base.millis), int64(at.sequence-base.sequence), int64(len(e)/2))
		for _, word := range e[1:] {
			l.text(word)
		}
		l.numbers(int64(len(e) + 3))
	}
	l.b = append(l.b, packedEnd)
	binary.LittleEndian.PutUint32(l.b, uint32(len(l.b)))
	binary.LittleEndian.PutUint16(l.b[4:], uint16(min(l.words, math.MaxUint16)))
	return l.b
}
