// Package dump reads and writes the members of collections with the commands of Redis, so that one code serves Kvasir and Redis. It is for
// kvctl and the console, and knows nothing of pages.
package dump

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/tidwall/redcon"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// Member is an element of a list or set, a field with its value and perhaps its expiry in milliseconds since 1970, a member and its
// score, or the ID of a stream's entry with its fields and values. After the entries, a stream has these:
//
//	history  LAST-ID ENTRIES-ADDED MAX-DELETED-ID
//	group    GROUP LAST-ID ENTRIES-READ
//	consumer GROUP CONSUMER
//	pending  GROUP CONSUMER ID DELIVERED-AT DELIVERIES
//	released GROUP ID DELIVERIES, for a pending entry after XNACK
//	idmp     SECONDS MESSAGES, if XCFGSET has changed them
//	message  PRODUCER NAME ID, for IDMP; only a snapshot or a payload has these, since no command lists them
type Member []string

// Lines writes members for people, with tabs between their words. Words that could be misread are in quotes.
func Lines(members []Member) string {
	var b strings.Builder
	for _, m := range members {
		b.WriteString(strings.Join(topology.Convert(m, func(word string) string {
			if word == "" || word[0] == '"' || !utf8.ValidString(word) || strings.ContainsFunc(word, func(r rune) bool { return !unicode.IsPrint(r) }) {
				return strconv.Quote(word)
			}
			return word
		}), "\t") + "\n")
	}
	return b.String()
}

// binary is a word that is not UTF-8.
type binary struct {
	Base64 []byte `json:"base64"`
}

// MarshalJSON writes an array of words, or a single word by itself.
func (m Member) MarshalJSON() ([]byte, error) {
	words := make([]any, len(m))
	for i, word := range m {
		if words[i] = word; !utf8.ValidString(word) {
			words[i] = binary{[]byte(word)}
		}
	}
	if len(m) == 1 {
		return json.Marshal(words[0])
	}
	return json.Marshal(words)
}

// UnmarshalJSON is the inverse of MarshalJSON. A word may be a number, too.
func (m *Member) UnmarshalJSON(b []byte) error {
	var words []json.RawMessage
	if json.Unmarshal(b, &words) != nil {
		words = []json.RawMessage{b}
	}
	*m = make(Member, len(words))
	for i, word := range words {
		var encoded binary
		switch {
		case word[0] == '-' || '0' <= word[0] && word[0] <= '9':
			(*m)[i] = string(word)
		case json.Unmarshal(word, &encoded) == nil && encoded.Base64 != nil:
			(*m)[i] = string(encoded.Base64)
		case word[0] != '"' || json.Unmarshal(word, &(*m)[i]) != nil:
			return fmt.Errorf(`%.60s cannot be part of a member: want a string, a number or {"base64": …}`, word)
		}
	}
	return nil
}

// Key is a key of a server.
type Key struct {
	Name string
	// Type is as the command TYPE names it.
	Type string
	// FieldsMayExpire makes Pieces ask for the expiries of the fields of a hash.
	FieldsMayExpire bool
	// Do runs a command that reads. A reply is nil, a string, an int64, []byte or []any.
	Do func(words ...string) (any, error)
}

// Open returns a key of a cluster. Its members are read from a snapshot, unless that is 0.
func Open(ctx context.Context, c *client.Client, namespace string, name []byte, at client.Snapshot) (Key, error) {
	k := Key{Name: string(name), Do: func(words ...string) (any, error) {
		replies, err := run(ctx, c, namespace, client.RedisCall{Key: name, Commands: [][]string{words}}, client.At(at))
		if len(replies) == 0 {
			return nil, err
		}
		return replies[0], err
	}}
	v, err := c.Get(ctx, name, client.Namespace(namespace), client.At(at), clientopt.Raw())
	switch {
	case errors.Is(err, client.ErrNotFound):
		k.Type, err = "none", nil
	case err == nil:
		k.Type = cmp.Or(partition.TypeOf(v.Value), partition.PlainType)
		_, _, k.FieldsMayExpire = partition.CutLifespan(partition.CompoundOf(v.Value).Body)
	}
	return k, err
}

// OwnExpiry returns the expiry that the key was given, which is zero for never. A hash is shown to expire earlier if its last field does.
func (k Key) OwnExpiry(shown time.Time) (time.Time, error) {
	if !k.FieldsMayExpire || shown.IsZero() {
		return shown, nil
	}
	reply, err := k.Do("pexpiretime", k.Name)
	if at, _ := reply.(int64); at > 0 {
		return time.UnixMilli(at), err
	}
	return time.Time{}, err
}

// IsWrongType reports whether a get has failed because its key has a collection.
func IsWrongType(err error) bool {
	e, ok := errors.AsType[*client.Error](err)
	return ok && e.Reason == kverror.ReasonWrongType
}

// Refusal says why members cannot be read or written, if that is no failure of the server.
type Refusal string

// Error implements error.
func (r Refusal) Error() string { return string(r) }

// run returns the replies, or the first error among them.
func run(ctx context.Context, c *client.Client, namespace string, call client.RedisCall, opts ...client.CallOption) ([]any, error) {
	b, err := c.Redis(ctx, call, append(opts, client.Namespace(namespace))...)
	replies := list(Parse(b))
	for _, reply := range replies {
		if refusal, is := reply.(Refusal); is {
			return nil, refusal
		}
	}
	return replies, err
}

// Parse decodes a reply in RESP2, as Key.Do returns it. An error is a Refusal.
func Parse(reply []byte) any {
	switch _, r := redcon.ReadNextRESP(reply); {
	case r.Type == redcon.Array && r.Count >= 0:
		items := []any{}
		r.ForEach(func(item redcon.RESP) bool {
			items = append(items, Parse(item.Raw))
			return true
		})
		return items
	case r.Type == redcon.Array || r.Data == nil:
		return nil
	case r.Type == redcon.Error:
		return Refusal(r.Data)
	case r.Type == redcon.Integer:
		return r.Int()
	default:
		return r.String()
	}
}

func list(reply any) []any {
	items, _ := reply.([]any)
	return items
}

func text(reply any) string {
	switch reply := reply.(type) {
	case nil:
		return ""
	case []byte:
		return string(reply)
	}
	return fmt.Sprint(reply)
}

// words returns all texts within a reply.
func words(reply any) (all Member) {
	items, isList := reply.([]any)
	if !isList {
		return Member{text(reply)}
	}
	for _, item := range items {
		all = append(all, words(item)...)
	}
	return all
}

// widths has the number of words of a member, for all types but streams. A field that expires has one more.
var widths = map[string]int{"list": 1, "set": 1, "hash": 2, "zset": 2}

// A piece is small enough for one command, however large its collection is.
const (
	pieceMembers = 500
	pieceBytes   = 256 << 10
)

func pieces(members []Member) iter.Seq[[]Member] {
	return func(yield func([]Member) bool) {
		from, size := 0, 0
		for i, m := range members {
			for _, word := range m {
				size += len(word)
			}
			if i+1 == len(members) || i+1-from == pieceMembers || size >= pieceBytes {
				if !yield(members[from : i+1]) {
					return
				}
				from, size = i+1, 0
			}
		}
	}
}
