package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// The usher keeps sessions as fields of hashes. The value of a session begins with its expiry in milliseconds, or with 0. So whatever a
// read finds says when it has to disappear.

// sessions is a hash of the usher.
type sessions struct {
	key    string
	fields int
	// hasOwner is set if the hash also has a field that never expires.
	hasOwner bool
}

const ownerField = "owner"

// sessions returns a hash of several pages. A shop also has a small one, which often ends with its last field. The counter could not allow for that.
func (t *tenant) sessions() []sessions {
	large := sessions{key: "{g4}/sessions", fields: 60, hasOwner: true}
	switch {
	case !t.r.cfg.Has(Fields):
		return nil
	case t.hasLists:
		return []sessions{large, {key: "{g3}/guests", fields: 2}}
	case t.purpose == scratch:
		return []sessions{large}
	}
	return nil
}

func (h sessions) names() (names []string) {
	for i := range h.fields {
		names = append(names, fmt.Sprint("s", i))
	}
	return names
}

const fieldSeparator = ", field "

// ledgerKey is the key under which the ledger has the writes of a field.
func (h sessions) ledgerKey(field string) string { return h.key + fieldSeparator + field }

func expiryOfSession(value string) int64 {
	word, _, _ := strings.Cut(value, " ")
	millis, _ := strconv.ParseInt(word, 10, 64) // no value does not expire
	return millis
}

func (t *tenant) startUsher(rng *rand.Rand) {
	p := &respProtocol{t: t, namespace: t.name, rng: rng}
	written := 0
	t.startClient("usher", rng, nil, thinkTime{300 * time.Millisecond, 20 * time.Millisecond, topology.Closing}, func(at *site) bool {
		if !t.namespace().HasHeads() {
			return true
		}
		h := oneOf(rng, t.sessions()...)
		if rng.IntN(3) == 0 {
			return t.auditSessions(at, p, h, nil)
		}
		written++
		field := oneOf(rng, h.names()...)
		value, commands := h.drawWrite(rng, field, written)
		return t.write(at, byRESP, h.ledgerKey(field), value, func() result {
			_, r := p.do(at, commands...)
			return r
		})
	}, p.close)
}

// drawWrite returns a transaction that writes a field in one of several ways, and the value that the field then has.
func (h sessions) drawWrite(rng *rand.Rand, field string, number int) (value string, commands [][]string) {
	expiry := fmt.Sprint(time.Now().Add(time.Duration(rng.ExpFloat64() * float64(oneOf(rng, time.Second, time.Minute)))).UnixMilli())
	text := fmt.Sprintf(" %d %s", number, strings.Repeat("s", 200))
	commands = [][]string{{"multi"}}
	if h.hasOwner {
		commands = append(commands, []string{"hsetnx", h.key, ownerField, "usher"})
	}
	switch rng.IntN(8) {
	case 0:
		commands = append(commands, []string{"hdel", h.key, field})
	case 1:
		value = "0" + text
		commands = append(commands, []string{"hset", h.key, field, value})
	case 2:
		value = "0" + text
		commands = append(commands, []string{"hsetex", h.key, "keepttl", "fields", "1", field, value}, []string{"hpersist", h.key, "fields", "1", field})
	case 3, 4:
		value = expiry + text
		commands = append(commands, []string{"hset", h.key, field, value}, []string{"hpexpireat", h.key, expiry, "fields", "1", field})
	default:
		value = expiry + text
		commands = append(commands, []string{"hsetex", h.key, "pxat", expiry, "fields", "1", field, value})
	}
	return value, append(commands, []string{"exec"})
}

// auditSessions checks a hash in the namespace of p, which has the state of a moment within a span. Without a span, it has the present state.
// It reports whether the hash could be read.
func (t *tenant) auditSessions(at *site, p *respProtocol, h sessions, within *span) bool {
	began, metPrimary, names := time.Now(), t.beginRead(), h.names()
	reply, r := p.do(at, []string{"multi"}, []string{"hlen", h.key}, []string{"hkeys", h.key}, append([]string{"hmget", h.key}, names...),
		append([]string{"hpexpiretime", h.key, "fields", fmt.Sprint(h.fields)}, names...), []string{"exec"})
	if r.outcome != OK || !metPrimary() {
		return r.outcome == OK
	}
	read := since(began)
	if within == nil {
		within = &read
	}
	replies := dump.Parse([]byte(reply)).([]any)
	length, keys, values, expiries := int(replies[0].(int64)), replies[1].([]any), replies[2].([]any), replies[3].([]any)
	if length != len(keys) {
		t.r.history.violate(invariant.Serializable, "in %s of %s, HLEN of %s is %d, and HKEYS finds %d", p.namespace, at.name, h.key, length, len(keys))
	}
	for i, field := range names {
		value, _ := values[i].(string)
		if wrong := t.wrongSession(t.ledger.possible(h.ledgerKey(field), *within), value, expiries[i].(int64), read); wrong != "" {
			t.r.history.violate(invariant.StrongReads, "in %s of %s, %s %s", p.namespace, at.name, h.ledgerKey(field), wrong)
		}
	}
	t.r.timeline.touch(Fields)
	return true
}

// wrongSession describes what cannot be right about a field that was read within a span, or returns "". reported is the reply of HPEXPIRETIME.
func (t *tenant) wrongSession(possible []string, value string, reported int64, read span) string {
	mayBeGone := func(value string) bool {
		expiry := expiryOfSession(value)
		return value == "" || (expiry != 0 && expiry <= read.to.Add(t.ledger.slack).UnixMilli())
	}
	switch expiry := expiryOfSession(value); {
	case value == "" && slices.ContainsFunc(possible, mayBeGone):
		return ""
	case !slices.Contains(possible, value):
		return fmt.Sprintf("is %.40q, and can only be one of %.40q", value, possible)
	case max(reported, 0) != expiry:
		return fmt.Sprintf("is %.40q, but expires at %d", value, reported)
	case expiry != 0 && expiry < read.from.Add(-t.ledger.slack).UnixMilli():
		return fmt.Sprintf("is still %.40q at %d", value, read.from.UnixMilli())
	}
	return ""
}
