package migration

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
	"github.com/kvasirdb/kvasir/internal/redis/rdb"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// Rule 3 also holds for the fields of hashes, which Redis ends with an HDEL. The timers of the namespace say which hashes have fields that
// expire soon, and HSHIFTEXPIRY moves those, so no hash is read.

// fieldDeferral is what is added to the near expiry of a field: some 1,110 years. That of keys would exceed dump.MaxFieldExpiry.
const fieldDeferral = 1 << 45

// deferredFieldsEnd is the end of the range of the deferred expiries of fields.
const deferredFieldsEnd = fieldDeferral + 1<<43

func isDeferredField(at int64) bool { return fieldDeferral <= at && at < deferredFieldsEnd }

// fieldExpiry returns the word that is stored for an expiry of Redis. One that could be mistaken for a deferred one is postponed.
func (f *follower) fieldExpiry(key string, at int64) string {
	if isDeferredField(at) {
		at = deferredFieldsEnd
	}
	at = min(at, dump.MaxFieldExpiry)
	if f.expiries.isNear(at) {
		f.expiries.hashes.add(key)
		at = max(at, 1) + fieldDeferral
	} else {
		f.expiries.noteUndeferred(at)
	}
	return strconv.FormatInt(at, 10)
}

// fieldArguments are those of a command about the expiries of fields.
type fieldArguments struct {
	// fields is FIELDS, their number and their words. options are the other words, in lower case.
	fields, options []string
}

// splitFields parses the words that follow the key, or the time. Redis accepts options before and after the fields.
func splitFields(words []string, wordsEach int) (a fieldArguments, ok bool) {
	for len(words) > 0 {
		size := 1
		if word := strings.ToLower(words[0]); word == "fields" && len(words) > 1 && a.fields == nil {
			count := numberOf(words[1])
			if count < 1 || count > int64((len(words)-2)/wordsEach) {
				return a, false
			}
			size = 2 + int(count)*wordsEach
			a.fields = words[:size]
		} else {
			a.options = append(a.options, word)
		}
		words = words[size:]
	}
	return a, a.fields != nil
}

// adaptHsetex drops the conditions of an HSETEX, which have held, and defers its expiry.
func (f *follower) adaptHsetex(words []string) []string {
	a, ok := splitFields(words[2:], 2)
	if !ok {
		return words
	}
	hsetex := slices.Clone(words[:2])
	for rest := a.options; len(rest) > 0; rest = rest[1:] {
		switch option := rest[0]; {
		case slices.Contains([]string{"nx", "xx", "fnx", "fxx"}, option):
		case len(rest) > 1 && slices.Contains([]string{"ex", "px", "exat", "pxat"}, option):
			hsetex = append(hsetex, "pxat", f.fieldExpiry(words[1], f.timeOf(rest[1], option[0] == 'e', len(option) == 2)))
			rest = rest[1:]
		default:
			hsetex = append(hsetex, option)
		}
	}
	return append(hsetex, a.fields...)
}

// adaptHexpire returns the HPEXPIREAT for a command of its family, or nil if that changes no field.
//
// Valkey sends the condition with all fields if it has held for one of them. GT and LT would compare deferred times with others, so the
// follower evaluates them.
func (f *follower) adaptHexpire(ctx context.Context, words []string) ([]string, error) {
	name, key := words[0], words[1]
	a, ok := splitFields(words[3:], 1)
	if !ok {
		return words, nil
	}
	at := f.timeOf(words[2], name[1] == 'e', !strings.HasSuffix(name, "at"))
	later, earlier := slices.Contains(a.options, "gt"), slices.Contains(a.options, "lt")
	options := slices.DeleteFunc(a.options, func(option string) bool { return option == "gt" || option == "lt" })
	names := a.fields[2:]
	if (later || earlier) && len(names) > 1 {
		times, err := f.fieldExpiriesOf(ctx, key, a.fields)
		if err != nil {
			return nil, err
		}
		names = nil
		for i, old := range times {
			if (later && old > 0 && at > old) || (earlier && (old < 0 || at < old)) {
				names = append(names, a.fields[2+i])
			}
		}
	}
	if len(names) == 0 {
		return nil, nil
	}
	return slices.Concat([]string{"hpexpireat", key, f.fieldExpiry(key, at)}, options, []string{"fields", strconv.Itoa(len(names))}, names), nil
}

// fieldExpiriesOf returns the replies that Redis would give to HPEXPIRETIME after the commands so far, which it applies for that.
func (f *follower) fieldExpiriesOf(ctx context.Context, key string, fields []string) (times []int64, _ error) {
	reply, err := f.ask(ctx, command{key, append([]string{"hpexpiretime", key}, fields...)})
	replies, _ := reply.([]any)
	for _, reply := range replies {
		at, _ := reply.(int64)
		if isDeferredField(at) {
			at -= fieldDeferral
		}
		times = append(times, at)
	}
	return times, err
}

// adaptPayload returns the payload of a RESTORE with the expiries of its fields deferred. Kvasir judges one that cannot be read here.
func (f *follower) adaptPayload(key, payload string) string {
	hash, expires := rdb.Piece{Type: "hash"}, false
	errOtherType := errors.New("it is no hash")
	err := rdb.Restore([]byte(payload), func(p rdb.Piece) error {
		if p.Type != hash.Type || p.Lacks != "" {
			return errOtherType
		}
		for _, field := range p.Members {
			if at := dump.Member(field).FieldExpiry(); at != 0 {
				field[2], expires = f.fieldExpiry(key, at), true
			}
		}
		hash.Members = append(hash.Members, p.Members...)
		return nil
	})
	if err != nil || !expires {
		return payload
	}
	return string(rdb.Dump(hash, 0))
}

// timersAtOnce is how many hashes a batch shifts.
const timersAtOnce = 200

// timers returns the first ones of the namespace from a key on.
func (f *follower) timers(ctx context.Context, start []byte) (page []client.Record, _ error) {
	timers := client.Range{Start: start, End: partition.TimersEnd(), Limit: timersAtOnce}
	err := f.insist(ctx, func() error {
		page = nil
		for timer, err := range f.to.Client.Scan(ctx, timers, client.Namespace(f.to.Name), client.NoSnapshot(), clientopt.Raw()) {
			if err != nil {
				return err
			}
			page = append(page, timer)
		}
		return nil
	})
	return page, err
}

func after(timers []client.Record) []byte { return append(bytes.Clone(timers[len(timers)-1].Key), 0) }

func ownersOf(timers []client.Record) []string {
	return topology.Convert(timers, func(timer client.Record) string { return string(timer.Value) })
}

// shiftFields adds to the expiries in [from, to) of some hashes, in as many batches as that takes.
// REQUIRES: the batch is empty.
func (f *follower) shiftFields(ctx context.Context, keys []string, from, to, by int64) error {
	for len(keys) > 0 {
		numbers := topology.Convert([]int64{from, to, by, int64(batchCommands / len(keys))}, func(n int64) string { return strconv.FormatInt(n, 10) })
		replies, err := f.store(ctx, nil, topology.Convert(keys, func(key string) []string { return append([]string{"hshiftexpiry", key}, numbers...) }))
		if err != nil {
			return err
		}
		var unfinished []string
		for i, key := range keys {
			if replies == nil { // they were lost
				unfinished = append(unfinished, key)
			} else if left, _ := replies[i].(int64); left > 0 { // the key may have another type by now
				unfinished = append(unfinished, key)
			}
		}
		keys = unfinished
	}
	return nil
}

// deferFields does a step of the part of a sweep that is about fields, and reports whether that was the last one.
//
// A step ends only between two milliseconds. Within one, timers are in the order of a hash of their keys, so a RENAME before the next step
// could move one behind the sweep.
// REQUIRES: the batch is empty.
func (f *follower) deferFields(ctx context.Context, s *sweep) (done bool, _ error) {
	if s.fieldsUntil == 0 {
		s.fieldsUntil = time.Now().Add(2 * f.expiries.lead).UnixMilli()
	}
	timers, err := f.timers(ctx, partition.TimersFrom(s.fieldsFrom))
	if err != nil || len(timers) == 0 {
		return true, err
	}
	if first := partition.TimerMillis(timers[0].Key); first >= s.fieldsUntil {
		s.earliest = min(s.earliest, first)
		return true, nil
	}
	for last := int64(-1); len(timers) > 0 && err == nil; {
		timers = slices.DeleteFunc(timers, func(timer client.Record) bool {
			due := partition.TimerMillis(timer.Key)
			return due >= s.fieldsUntil || (last >= 0 && due > last)
		})
		if len(timers) == 0 {
			break
		}
		last = partition.TimerMillis(timers[len(timers)-1].Key)
		s.fieldsFrom = last + 1
		for _, key := range ownersOf(timers) {
			f.expiries.hashes.add(key)
		}
		if err = f.shiftFields(ctx, ownersOf(timers), 1, s.fieldsUntil, fieldDeferral); err == nil {
			timers, err = f.timers(ctx, after(timers))
		}
	}
	return false, err
}

// restoreFields gives all fields the expiries that they have in Redis.
func (f *follower) restoreFields(ctx context.Context) error {
	restore := func(keys []string) error {
		return f.shiftFields(ctx, keys, fieldDeferral, deferredFieldsEnd, -fieldDeferral)
	}
	if !f.expiries.hashes.overflown {
		for keys := range slices.Chunk(slices.Sorted(maps.Keys(f.expiries.hashes.keys)), timersAtOnce) {
			if err := restore(keys); err != nil {
				return err
			}
		}
		return nil
	}
	for start := partition.TimersFrom(0); ; {
		timers, err := f.timers(ctx, start)
		if err != nil || len(timers) == 0 {
			return err
		}
		if err := restore(ownersOf(timers)); err != nil {
			return err
		}
		start = after(timers)
	}
}

// isSwept is wasSwept for the present value of a key. It reports false if that cannot be read.
func (n Namespace) isSwept(ctx context.Context, key []byte) bool {
	v, err := n.Client.Get(ctx, key, client.Namespace(n.Name), clientopt.Raw())
	return err == nil && wasSwept(v.Value)
}

// wasSwept reports whether the last write of a value has only removed expired fields. No application has made that write.
func wasSwept(value []byte) bool {
	_, event := collection.Describe(value)
	return event == "hexpired"
}
