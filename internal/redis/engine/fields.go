package engine

import (
	"math"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

// This file has the commands for fields that expire. Where Redis and Valkey differ, the replies and errors are those of Redis, and the
// options those of both.

// The replies for one field.
const (
	noField, noExpiry                        = -2, -1
	conditionFailed, expirySet, fieldDeleted = 0, 1, 2
)

// fieldExpiry parses when a field expires, and returns that by the time of the cluster. The result is never 0, which stands for no expiry.
func (c *call) fieldExpiry(text []byte, seconds, fromNow bool) int64 {
	n := int64(integer(text))
	require(n >= 0, "ERR invalid expire time, must be >= 0")
	if seconds {
		n = min(n, collection.MaxExpiry) * 1000
	}
	n = min(n, collection.MaxExpiry+1)
	if fromNow {
		n += c.NowMillis()
	} else {
		n = c.slew().Time(n)
	}
	if n > collection.MaxExpiry {
		refuse("ERR invalid expire time in '%s' command", c.Name)
	}
	return max(n, 1)
}

// putField stores a field, or deletes it if its expiry has passed. It reports whether it has stored the field.
func (c *call) putField(h collection.Table, field collection.Member) bool {
	if field.ExpiresAt != 0 && field.ExpiresAt <= c.NowMillis() {
		h.Delete(field.Name)
		return false
	}
	if field.ExpiresAt != 0 {
		c.requireUpgrade("a field that expires")
	}
	h.Put(field)
	return true
}

// listedFields returns the names after FIELDS in a command that has no options.
func (c *call) listedFields() [][]byte {
	require(is(c.args[2], "fields"), "ERR Mandatory argument FIELDS is missing or not at the right position")
	count := atLeast(1, c.args[3], "ERR Number of fields must be a positive integer")
	require(count == len(c.args)-4, "ERR The `numfields` parameter must match the number of arguments")
	return c.args[4:]
}

// fields takes the number of fields, and so many words for each.
func (w *words) fields(wordsEach int, badCount string) [][]byte {
	count := atLeast(1, w.next(), badCount)
	require(count <= math.MaxInt32, badCount)
	require(count*wordsEach <= len(*w), "ERR wrong number of arguments")
	fields := (*w)[:count*wordsEach]
	*w = (*w)[len(fields):]
	return fields
}

const (
	errFieldsTwice   = "ERR FIELDS keyword specified multiple times"
	errFieldsMissing = "ERR missing FIELDS argument"
)

// httl serves HTTL, HPTTL, HEXPIRETIME and HPEXPIRETIME.
func httl(c *call) any {
	h := c.table(c.args[1])
	return each(c.listedFields(), func(name []byte) any {
		field, found := h.Get(name)
		millis := c.forClients(field.ExpiresAt)
		switch {
		case !found:
			return noField
		case field.ExpiresAt == 0:
			return noExpiry
		case strings.HasSuffix(c.Name, "ttl"):
			millis = max(0, field.ExpiresAt-c.NowMillis())
		}
		if c.Name[1] == 'p' {
			return millis
		}
		return (millis + 999) / 1000
	})
}

// expiryCondition returns the fields of HEXPIRE, and its option in lower case or "".
func (c *call) expiryCondition() (names [][]byte, condition string) {
	several := false
	for w := words(c.args[3:]); len(w) > 0; {
		word := w.next()
		switch option := strings.ToLower(string(word)); option {
		case "fields":
			require(names == nil, errFieldsTwice)
			require(len(w) >= 2, "ERR FIELDS requires at least numfields and one field argument")
			names = w.fields(1, "ERR Parameter `numFields` should be greater than 0")
		case "nx", "xx", "gt", "lt":
			several = several || (condition != "" && condition != option)
			condition = option
		default:
			refuse("ERR unknown argument: %s", word)
		}
	}
	require(names != nil, errFieldsMissing)
	require(!several, "ERR Multiple condition flags specified")
	return names, condition
}

// allowsExpiry reports whether an option of HEXPIRE lets one expiry replace another. No expiry is later than all others.
func allowsExpiry(condition string, old, at int64) bool {
	switch condition {
	case "nx":
		return old == 0
	case "xx":
		return old != 0
	case "gt":
		return old != 0 && at > old
	case "lt":
		return old == 0 || at < old
	}
	return true
}

// retime gives a field that exists another expiry, and returns the event for that.
func (c *call) retime(h collection.Table, field collection.Member, at int64) (event string) {
	field.ExpiresAt = at
	switch {
	case !c.putField(h, field):
		return "hdel"
	case at == 0:
		return "hpersist"
	}
	return "hexpire"
}

// saveAfter saves a hash if there was an event.
func (c *call) saveAfter(h collection.Table, event string) {
	if event != "" {
		c.save(h.Collection, event)
	}
}

// hexpire serves HEXPIRE, HPEXPIRE, HEXPIREAT and HPEXPIREAT.
func hexpire(c *call) any {
	h := c.table(c.args[1])
	at := c.fieldExpiry(c.args[2], c.Name[1] != 'p', !strings.HasSuffix(c.Name, "at"))
	names, condition := c.expiryCondition()
	event := ""
	replies := each(names, func(name []byte) any {
		field, found := h.Get(name)
		if !found {
			return noField
		}
		if !allowsExpiry(condition, field.ExpiresAt, at) {
			return conditionFailed
		}
		event = c.retime(h, field, at)
		if event == "hdel" {
			return fieldDeleted
		}
		return expirySet
	})
	c.saveAfter(h, event)
	return replies
}

func hpersist(c *call) any {
	h, event := c.table(c.args[1]), ""
	replies := each(c.listedFields(), func(name []byte) any {
		field, found := h.Get(name)
		switch {
		case !found:
			return noField
		case field.ExpiresAt == 0:
			return noExpiry
		}
		event = c.retime(h, field, 0)
		return expirySet
	})
	c.saveAfter(h, event)
	return replies
}

func hgetdel(c *call) any {
	h, event := c.table(c.args[1]), ""
	replies := each(c.listedFields(), func(name []byte) any {
		field, found := h.Get(name)
		if found {
			h.Delete(name)
			event = "hdel"
		}
		return orNull(field.Value, found)
	})
	c.saveAfter(h, event)
	return replies
}

// hshiftexpiry serves HSHIFTEXPIRY KEY FROM TO MILLISECONDS COUNT, which Redis lacks. It adds to the expiries of up to COUNT fields that
// expire in [FROM, TO), and returns how many it has left out. The follower defers expiries with it.
func hshiftexpiry(c *call) any {
	from, to := c.fieldExpiry(c.args[2], false, false), c.fieldExpiry(c.args[3], false, false)
	by := int64(integerIn(c.args[4], -collection.MaxExpiry, collection.MaxExpiry, "ERR value is out of range"))
	count := natural(c.args[5])
	h, event := c.table(c.args[1]), ""
	fields, more := h.Expiring(from, to, count)
	for _, field := range fields {
		at := c.slew().Time(max(c.forClients(field.ExpiresAt)+by, 1))
		event = c.retime(h, field, min(at, collection.MaxExpiry))
	}
	c.saveAfter(h, event)
	return more
}

// fieldOptions are the arguments of HSETEX or HGETEX.
type fieldOptions struct {
	// fields has names, and for HSETEX their values in turn.
	fields [][]byte
	// expiresAt is 0 unless an expiry was given. keeps and persists are KEEPTTL and PERSIST.
	expiresAt       int64
	keeps, persists bool
	// ofFields is the condition of FNX or FXX, and ofKey that of Valkey's NX or XX.
	ofFields, ofKey When
}

func (c *call) fieldOptions() (o fieldOptions) {
	sets := c.Name == "hsetex"
	wordsEach, errTwoExpiries := 1, "ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified"
	if sets {
		wordsEach, errTwoExpiries = 2, "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified"
	}
	conditions := map[string]When{"fnx": IfAbsent, "fxx": IfPresent, "nx": IfAbsent, "xx": IfPresent}
	for w := words(c.args[2:]); len(w) > 0; {
		word := w.next()
		switch option := strings.ToLower(string(word)); {
		case option == "fields":
			require(o.fields == nil, errFieldsTwice)
			c.requireArity(len(w) > 0)
			o.fields = w.fields(wordsEach, "ERR invalid number of fields")
		case slices.Contains([]string{"ex", "px", "exat", "pxat"}, option):
			require(o.expiresAt == 0 && !o.keeps && !o.persists, errTwoExpiries)
			require(len(w) > 0, "ERR missing expire time")
			o.expiresAt = c.fieldExpiry(w.next(), option[0] == 'e', len(option) == 2)
		case option == "keepttl":
			require(o.expiresAt == 0 && !o.keeps, errTwoExpiries)
			o.keeps = true
		case option == "persist":
			require(o.expiresAt == 0 && !o.persists, errTwoExpiries)
			o.persists = true
		case option == "fnx" || option == "fxx":
			require(o.ofFields == Always, "ERR Only one of FXX or FNX arguments can be specified")
			o.ofFields = conditions[option]
		case sets && (option == "nx" || option == "xx"):
			require(o.ofKey == Always || o.ofKey == conditions[option], ErrSyntax)
			o.ofKey = conditions[option]
		default:
			refuse("ERR unknown argument: %s", word)
		}
	}
	require(o.fields != nil, errFieldsMissing)
	foreign := (sets && o.persists) || (!sets && (o.keeps || o.ofFields != Always))
	require(!foreign, "ERR unknown argument")
	return o
}

// isMet reports whether a condition holds for something that is present or absent.
func (w When) isMet(present bool) bool { return w == Always || present == (w == IfPresent) }

func hsetex(c *call) any {
	o := c.fieldOptions()
	h := c.table(c.args[1])
	if !o.ofKey.isMet(c.existed(h.Collection)) {
		return 0
	}
	for pair := range slices.Chunk(o.fields, 2) {
		if o.ofFields != Always && !o.ofFields.isMet(h.Has(pair[0])) {
			return 0
		}
	}
	event := "hset"
	for pair := range slices.Chunk(o.fields, 2) {
		field := collection.Member{Name: pair[0], Value: pair[1]}
		if o.keeps {
			old, _ := h.Get(field.Name)
			field.ExpiresAt = old.ExpiresAt
		}
		if o.expiresAt == 0 {
			h.Put(field)
		} else {
			event = "hset " + c.retime(h, field, o.expiresAt)
		}
	}
	c.save(h.Collection, event)
	return 1
}

func hgetex(c *call) any {
	h, event := c.table(c.args[1]), ""
	o := c.fieldOptions()
	replies := each(o.fields, func(name []byte) any {
		field, found := h.Get(name)
		if found && (o.expiresAt != 0 || (o.persists && field.ExpiresAt != 0)) {
			event = c.retime(h, field, o.expiresAt)
		}
		return orNull(field.Value, found)
	})
	c.saveAfter(h, event)
	return replies
}
