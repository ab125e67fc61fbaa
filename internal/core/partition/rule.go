// Package partition implements partition keys, as in Cassandra and DynamoDB: a Rule says which keys of a namespace belong together. In a
// conditional namespace they share one CASPaxos register, the head, and this package has the rules of its rounds and reads. It sends no
// message and reads no clock. DESIGN.md explains the protocol and numbers its rules.
package partition

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Rule says which part of a key is its partition key. With the zero value, each key is a partition by itself.
type Rule struct {
	kind      kind
	separator string
	count     int
}

type kind uint8

const (
	byKey kind = iota
	byPrefix
	byTag
	byNothing
	bySlot
)

// None is the rule by which all keys share one partition.
var None = Rule{kind: byNothing}

// The limits of a rule with a prefix.
const (
	maxSeparatorBytes = 8
	maxSeparators     = 16
)

// Parse reads key, tag, none, shards:COUNT or prefix:SEPARATOR:COUNT. The empty text means key.
func Parse(text string) (Rule, error) {
	switch text {
	case "", "key":
		return Rule{}, nil
	case "tag":
		return Rule{kind: byTag}, nil
	case "none":
		return None, nil
	}
	if count, ok := strings.CutPrefix(text, "shards:"); ok {
		return ParseShards(count)
	}
	rest, ok := strings.CutPrefix(text, "prefix:")
	colon := strings.LastIndexByte(rest, ':')
	if !ok || colon < 1 {
		return Rule{}, fmt.Errorf("bad partition rule %q: want key, tag, none, shards:COUNT, or prefix:SEPARATOR:COUNT, such as prefix:/:2 or prefix:::1", text)
	}
	separator := rest[:colon]
	if len(separator) > maxSeparatorBytes || !utf8.ValidString(separator) || strings.ContainsFunc(separator, unicode.IsControl) {
		return Rule{}, fmt.Errorf("bad partition rule %q: want a separator of 1 to %d bytes of text", text, maxSeparatorBytes)
	}
	count, err := strconv.Atoi(rest[colon+1:])
	if err != nil || count < 1 || count > maxSeparators {
		return Rule{}, fmt.Errorf("bad partition rule %q: want a count of 1 to %d after the last colon", text, maxSeparators)
	}
	return Rule{byPrefix, separator, count}, nil
}

// String writes a rule as Parse reads it.
func (r Rule) String() string {
	if r.kind == byPrefix {
		return fmt.Sprintf("prefix:%s:%d", r.separator, r.count)
	}
	if r.kind == bySlot {
		return fmt.Sprintf("shards:%d", r.count)
	}
	return [...]string{byKey: "key", byTag: "tag", byNothing: "none"}[r.kind]
}

// Describe says for people which keys share a partition.
func (r Rule) Describe() string {
	if r.kind == byPrefix {
		return fmt.Sprintf("keys that are equal up to their %d%s %q share a partition", r.count, [...]string{"st", "nd", "rd", "th"}[min(r.count, 4)-1], r.separator)
	}
	if r.kind == bySlot {
		return fmt.Sprintf("the keys are spread over %d shards by their hash slots", r.count)
	}
	return [...]string{byKey: "each key is a partition by itself", byTag: "keys with the same {tag} share a partition", byNothing: "all keys share one partition"}[r.kind]
}

// Groups reports whether a partition can have several keys.
func (r Rule) Groups() bool { return r.kind != byKey }

// Of returns the partition key of a key, which it aliases. shared is false if the rule is key. As in Redis Cluster, a key that
// lacks the tag or the separators is its own partition key.
func (r Rule) Of(key []byte) (partition []byte, shared bool) {
	if r.Reserves(key) {
		return ofReserved(key), true
	}
	if r.kind == bySlot {
		return shardKeys[r.ShardOfSlot(SlotOf(key))], true
	}
	if partition, _, shared = r.split(key); !shared {
		return key, r.Groups()
	}
	return partition, true
}

// OfAll returns the partition that keys share, or false if there is none. Without keys, that is the only partition of a namespace.
func (r Rule) OfAll(keys [][]byte) (partition []byte, ok bool) {
	for i, key := range keys {
		p, shared := r.Of(key)
		if !shared || i > 0 && !bytes.Equal(p, partition) {
			return nil, false
		}
		partition = p
	}
	return partition, len(keys) > 0 || r.kind == byNothing
}

// OfRange returns the partition of all keys in [start, end), or false if they can have several. An empty end means no end.
func (r Rule) OfRange(start, end []byte) (partition []byte, ok bool) {
	if r.kind != byNothing && r.Reserves(start) { // a page ends with its partition key, and its random ID may contain a separator or a tag
		return nil, false
	}
	partition, prefix, ok := r.split(start)
	if limit := record.PrefixEnd(prefix); !ok || limit != nil && (len(end) == 0 || bytes.Compare(end, limit) > 0) {
		return nil, false
	}
	return partition, true
}

// OfRanges is OfRange for several ranges.
func (r Rule) OfRanges(ranges []caspaxos.ScannedRange) (partition []byte, ok bool) {
	for i, scanned := range ranges {
		p, within := r.OfRange(scanned.Start, scanned.End)
		if !within || (i > 0 && !bytes.Equal(p, partition)) {
			return nil, false
		}
		partition = p
	}
	return partition, true
}

// split returns the partition key within a key, and the shortest prefix of the key that determines it.
func (r Rule) split(key []byte) (partition, prefix []byte, ok bool) {
	switch r.kind {
	case byPrefix:
		end := 0
		for range r.count {
			i := bytes.Index(key[end:], []byte(r.separator))
			if i < 0 {
				return nil, nil, false
			}
			end += i + len(r.separator)
		}
		return key[:end], key[:end], true
	case byTag:
		return splitAtTag(key)
	case bySlot:
		if _, prefix, ok := splitAtTag(key); ok {
			return shardKeys[r.ShardOfSlot(SlotOf(key))], prefix, true
		}
	}
	return nil, nil, r.kind == byNothing
}

// splitAtTag returns the tag of a key, and the key up to the end of that. As in Redis Cluster, only the first pair of braces counts, and
// only if it is not empty.
func splitAtTag(key []byte) (tag, prefix []byte, ok bool) {
	begin := bytes.IndexByte(key, '{') + 1
	size := bytes.IndexByte(key[begin:], '}')
	if begin == 0 || size <= 0 {
		return nil, nil, false
	}
	return key[begin : begin+size], key[:begin+size+1], true
}
