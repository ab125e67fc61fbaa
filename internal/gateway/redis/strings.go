package redis

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

func get(c *call) { c.valueOr(c.read(c.args[1])) }

// valueOr answers with the value of a record, with null if there is none, or with err unless it is nil.
func (c *call) valueOr(rec *client.Record, err error) {
	switch {
	case err != nil:
		c.fail(err)
	case rec == nil:
		c.null()
	default:
		c.show(rec.Value)
	}
}

// maxReplyBytes bounds what MGET and KEYS answer.
const maxReplyBytes = 32 << 20

func mget(c *call) {
	if c.inStepOfItsOwn(c.args[1:]) {
		return
	}
	found, errs := make([]*client.Record, len(c.args)-1), make([]error, len(c.args)-1)
	var sum atomic.Int64 // of the values, which are no longer read once there are too many
	c.each(c.args[1:], func(c *call, i int, key []byte) {
		if sum.Load() > maxReplyBytes {
			return
		}
		rec, err := c.read(key)
		if errs[i] = err; rec != nil && !c.isCollection(rec.Value) && sum.Add(int64(len(rec.Value))) <= maxReplyBytes {
			found[i] = rec
		}
	})
	if err := first(errs); err != nil {
		c.fail(err)
		return
	}
	size := int(sum.Load())
	if size > maxReplyBytes {
		c.refuse(fmt.Sprintf("ERR the values have more than %d MiB together: ask for fewer keys at once", maxReplyBytes>>20))
		return
	}
	if !c.counts(size) {
		return
	}
	c.b = slices.Grow(c.b, size+(len(found)+1)*bulkBytes)
	c.array(len(found))
	for _, rec := range found {
		if rec == nil {
			c.null()
		} else {
			c.bytes(rec.Value)
		}
	}
}

// first returns the first error, unless another one says that something may have been written.
func first(errs []error) (found error) {
	for _, err := range errs {
		if found == nil || errors.Is(err, client.ErrOutcomeUnknown) && !errors.Is(found, client.ErrOutcomeUnknown) {
			found = err
		}
	}
	return found
}

// keysAtOnce is how many keys of one command are served at once.
const keysAtOnce = 32

// each calls do for each key, for several at once. The call that do gets is its own.
func (c *call) each(keys [][]byte, do func(c *call, i int, key []byte)) {
	if len(keys) == 1 || c.step != nil {
		for i, key := range keys {
			do(c, i, key)
		}
		return
	}
	parts := make([]call, min(len(keys), keysAtOnce))
	var wg sync.WaitGroup
	for p := range parts {
		parts[p] = call{conn: c.conn, def: c.def, args: c.args}
		c.cfg.Pool.GoFor(&wg, func() {
			for i := p; i < len(keys); i += len(parts) {
				do(&parts[p], i, keys[i])
			}
		})
	}
	wg.Wait()
	for p := range parts {
		c.wrote = append(c.wrote, parts[p].wrote...)
	}
}

func strlen(c *call) {
	rec, err := c.read(c.args[1])
	switch {
	case err != nil:
		c.fail(err)
	case rec == nil:
		c.number(0)
	default:
		c.number(int64(len(rec.Value)))
	}
}

func getrange(c *call) {
	start, ok := engine.Integer(c.args[2])
	end, ok2 := engine.Integer(c.args[3])
	if !ok || !ok2 {
		c.refuse(errNotAnInteger)
		return
	}
	rec, err := c.read(c.args[1])
	if err != nil {
		c.fail(err)
		return
	}
	if rec == nil || start < 0 && end < 0 && start > end {
		c.bytes(nil)
		return
	}
	size := int64(len(rec.Value))
	if start < 0 {
		start = max(start+size, 0)
	}
	if end < 0 {
		end = max(end+size, 0)
	}
	if end = min(end, size-1); start > end {
		c.bytes(nil)
		return
	}
	c.show(rec.Value[start : end+1])
}

// setting is what the options of SET say.
type setting struct {
	// unit is the name of the option that says when the value expires, and text its argument.
	unit            string
	text            []byte
	ttl             time.Duration // 0 is the default of the namespace
	past            bool          // the value expires before it is stored
	absent, present bool
	old             bool // answer with the value before
	equal           []byte
	hasEqual        bool
}

// option reads an option that says when the value expires. It returns how many words it took, 0 if the option is another one
// or contradicts an earlier one.
func (s *setting) option(args [][]byte) (words int) {
	unit := strings.ToLower(string(args[0]))
	switch unit {
	case "ex", "px", "exat", "pxat":
		words = 2
	case "keepttl", "persist":
		words = 1
	}
	if len(args) < words || words > 0 && s.unit != "" && s.unit != unit {
		return 0
	}
	if words > 0 {
		s.unit, s.text = unit, args[words-1]
	}
	return words
}

// expiry finds out what the option says, and answers if that is impossible.
func (s *setting) expiry(c *call) bool {
	switch s.unit {
	case "":
	case "keepttl":
		s.ttl = client.KeepTTL
	case "persist":
		s.ttl = client.Never
	default:
		at, ok := c.moment(s.text, s.unit[0] != 'p', !strings.HasSuffix(s.unit, "at"), false)
		if !ok {
			return false
		}
		s.setExpiry(at)
	}
	return true
}

func (s *setting) setExpiry(at int64) {
	left := at - time.Now().UnixMilli()
	s.ttl, s.past = duration(left), left <= 0
}

// duration returns a number of milliseconds. Kvasir refuses times to live far below the longest duration.
func duration(millis int64) time.Duration {
	return time.Duration(min(millis, math.MaxInt64/int64(time.Millisecond)/2)) * time.Millisecond
}

// moment reads when something expires, in milliseconds since 1970, and keeps it in expiresAt if the command names the moment
// itself. It answers if the time is impossible.
func (c *call) moment(text []byte, seconds, fromNow, mayPass bool) (at int64, ok bool) {
	n, ok := engine.Integer(text)
	if !ok {
		c.refuse(errNotAnInteger)
		return 0, false
	}
	now := time.Now().UnixMilli()
	invalid := !mayPass && n <= 0 || seconds && (n > math.MaxInt64/1000 || n < math.MinInt64/1000)
	if seconds {
		n *= 1000
	}
	if fromNow {
		invalid = invalid || n > math.MaxInt64-now
		n += now
	}
	if invalid {
		c.refuse(fmt.Sprintf("ERR invalid expire time in '%s' command", c.def.name))
		return 0, false
	}
	if !fromNow {
		c.expiresAt = time.UnixMilli(n)
	}
	return n, true
}

func set(c *call) {
	s := setting{}
	for rest := c.args[3:]; len(rest) > 0; {
		words := 1
		switch strings.ToLower(string(rest[0])) {
		case "nx":
			s.absent = true
		case "xx":
			s.present = true
		case "get":
			s.old = true
		case "ifeq":
			if words = 2; len(rest) >= words {
				if s.hasEqual && !bytes.Equal(s.equal, rest[1]) {
					words = 0
				}
				s.hasEqual, s.equal = true, rest[1]
			}
		default:
			words = s.option(rest)
		}
		if words == 0 || len(rest) < words || s.unit == "persist" {
			c.refuse(errSyntax)
			return
		}
		rest = rest[words:]
	}
	if s.absent && s.present || s.hasEqual && (s.absent || s.present) {
		c.refuse(errSyntax)
		return
	}
	if !s.expiry(c) || (s.unit == "keepttl" || s.absent || s.present || s.old || s.hasEqual) && !c.conditional() {
		return
	}
	c.store(c.args[1], c.args[2], s)
}

// store stores a value and answers as SET does.
func (c *call) store(key, value []byte, s setting) {
	if s.old || s.hasEqual {
		c.replace(key, value, s)
		return
	}
	when := condition{absent: s.absent, present: s.present}
	var err error
	if s.past {
		err = c.remove(key, when)
	} else {
		err = c.put(key, value, s.ttl, when)
	}
	switch {
	case errors.Is(err, client.ErrConflict):
		c.null()
	case err != nil:
		c.fail(err)
	default:
		c.ok()
	}
}

// replace stores a value that depends on the one before, or answers with that.
func (c *call) replace(key, value []byte, s setting) {
	var before *client.Record
	done := false
	err := c.edit(key, func(old *client.Record) (edit, error) {
		before = old
		done = !(s.absent && old != nil || s.present && old == nil || s.hasEqual && (old == nil || !bytes.Equal(old.Value, s.equal)))
		switch {
		case !done:
			return edit{}, nil
		case s.past:
			return edit{verb: deletes}, nil
		}
		return edit{puts, value, s.ttl}, nil
	})
	switch {
	case err != nil:
		c.fail(err)
	case s.old && before != nil:
		c.show(before.Value)
	case s.old || !done:
		c.null()
	default:
		c.ok()
	}
}

func setnx(c *call) {
	if !c.conditional() {
		return
	}
	err := c.put(c.args[1], c.args[2], 0, condition{absent: true})
	if err != nil && !errors.Is(err, client.ErrConflict) {
		c.fail(err)
		return
	}
	c.yes(err == nil)
}

func setex(c *call) {
	at, ok := c.moment(c.args[2], len(c.args[0]) == len("setex"), true, false)
	if !ok {
		return
	}
	s := setting{}
	s.setExpiry(at)
	c.store(c.args[1], c.args[3], s)
}

func getset(c *call) {
	if c.conditional() {
		c.replace(c.args[1], c.args[2], setting{old: true})
	}
}

func getdel(c *call) {
	if !c.conditional() {
		return
	}
	var before *client.Record
	err := c.edit(c.args[1], func(old *client.Record) (edit, error) {
		if before = old; old == nil {
			return edit{}, nil
		}
		return edit{verb: deletes}, nil
	})
	c.valueOr(before, err)
}

// errAnswered: the client has its answer already.
var errAnswered = errors.New("answered")

func getex(c *call) {
	if len(c.args) == 2 {
		get(c)
		return
	}
	s := setting{}
	for rest := c.args[2:]; len(rest) > 0; {
		words := s.option(rest)
		if words == 0 || s.unit == "keepttl" {
			c.refuse(errSyntax)
			return
		}
		rest = rest[words:]
	}
	if !c.conditional() {
		return
	}
	var before *client.Record
	known := false // whether the option is possible, which only matters if there is a value
	err := c.edit(c.args[1], func(old *client.Record) (edit, error) {
		before = old
		if old != nil && !known {
			if known = s.expiry(c); !known {
				return edit{}, errAnswered
			}
		}
		switch {
		case old == nil || s.ttl == client.Never && old.ExpiresAt.IsZero():
			return edit{}, nil
		case s.past:
			return edit{verb: deletes}, nil
		}
		return edit{verb: expires, ttl: s.ttl}, nil
	})
	if err != errAnswered {
		c.valueOr(before, err)
	}
}

func mset(c *call) {
	if ops := c.pairsToStore(); ops != nil {
		c.okOr(c.batch(ops))
	}
}

// pairsToStore returns the keys and values of MSET, or answers that they are no pairs.
func (c *call) pairsToStore() (ops []client.Operation) {
	if len(c.args)%2 == 0 {
		c.refuse(fmt.Sprintf("ERR wrong number of arguments for '%s' command", c.def.name))
		return nil
	}
	last := map[string]int{}
	for i := 1; i < len(c.args); i += 2 {
		op := client.Operation{Key: c.args[i], Value: c.args[i+1]}
		if at, twice := last[string(op.Key)]; twice {
			ops[at] = op // the last one wins
			continue
		}
		last[string(op.Key)] = len(ops)
		ops = append(ops, op)
	}
	return ops
}

func msetnx(c *call) {
	ops := c.pairsToStore()
	switch {
	case ops == nil || !c.conditional():
	case len(c.args) == 3:
		setnx(c)
	case c.step == nil:
		c.atomically(needs{read: c.def.keys(c.args), writes: true}, "", c.asProgram())
	case slices.ContainsFunc(ops, func(op client.Operation) bool { return c.step.meets(op.Key, condition{absent: true}) != nil }):
		c.yes(false)
	default:
		c.numberOr(1, c.batch(ops))
	}
}

func appendTo(c *call) {
	if !c.conditional() {
		return
	}
	c.numberOr(c.extend(c.args[1], c.args[2]))
}
