package storage

import (
	"errors"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// A client's write is told of a later record of its key, if that was on disk before, and of no other.
func TestOvertakenWrites(t *testing.T) {
	fs := vfs.NewMem()
	s := open(t, fs)
	defer func() { closeStore(t, s) }()
	long := strings.Repeat("l", maxCachedKeyBytes+1)
	wantBy := func(what, key string, time uint64, want hlc.Timestamp) {
		t.Helper()
		w := write(key, value(time, "late"))
		w.FirstHand = true
		c, err := s.Apply([]Write{write("another", value(1, "x")), w}, nil)
		if err == nil {
			err = c.Wait()
		}
		if err != nil {
			t.Fatal(err)
		}
		switch got := c.Overtaken(); {
		case want == 0 && len(got) > 0:
			t.Errorf("%s: version %d of %.10s was overtaken by %s", what, time, key, got[0].By)
		case want != 0 && (len(got) != 1 || got[0] != Overtaken{Index: 1, By: want}):
			t.Errorf("%s: version %d of %.10s: %+v, want it overtaken by %s", what, time, key, got, want)
		}
	}
	put(t, s, write("k", value(10, "x")), write(long, value(10, "x")), write("deleted", tombstone(10)), write("older", value(3, "x")))
	for _, when := range []string{"cached", "after a start"} {
		wantBy(when, "k", 9, 10)
		wantBy(when, long, 9, 10)
		wantBy(when, "deleted", 9, 10)
		wantBy(when, "k", 10, 0) // the same write, sent again
		wantBy(when, "older", 4, 0)
		wantBy(when, "new", 2, 0)
		closeStore(t, s)
		s = open(t, fs)
	}
	unsynced, err := s.Apply([]Write{write("k", value(20, "x"))}, nil)
	if err != nil {
		t.Fatal(err)
	}
	w := write("k", value(15, "late"))
	w.FirstHand = true
	c, err := s.Apply([]Write{w}, nil)
	if err != nil || len(c.Overtaken()) > 0 {
		t.Errorf("%v: overtaken by a record that nobody knows of: %+v", err, c.Overtaken())
	}
	if err := errors.Join(unsynced.Wait(), c.Wait()); err != nil { // in this order, since the older one waits for the newer
		t.Fatal(err)
	}
	wantBy("it is on disk", "k", 16, 20)
	for _, hint := range []bool{false, true} { // they are sent once, whatever the reply says
		w := write("k", value(17, "x"))
		w.Repair = !hint
		if c, err := s.Apply([]Write{w}, nil); err != nil || c.Wait() != nil || len(c.Overtaken()) > 0 {
			t.Errorf("a write that no client waits for: %v, overtaken: %+v", err, c.Overtaken())
		}
	}
}

// Where bit rot may have taken the later record, the times of its group of keys decide.
func TestOvertakenInQuarantine(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	put(t, s, write("k", value(10, "x")))
	place := Place{1, 7}
	lower, upper := recordRange(place, nil, nil)
	if err := s.Quarantines.add(lower, upper, "a test"); err != nil {
		t.Fatal(err)
	}
	w := write("k", value(5, "late"))
	w.FirstHand = true
	if err := s.db.Delete(appendRecordKey(nil, 1, 7, []byte("k")), nil); err != nil { // as if it was cut out
		t.Fatal(err)
	}
	s.latches.purge(rangeOf(place))
	c, err := s.Apply([]Write{w}, nil)
	if err != nil || c.Wait() != nil || len(c.Overtaken()) != 1 || c.Overtaken()[0].By < 10 {
		t.Errorf("%v: overtaken: %+v, want by 10", err, c.Overtaken())
	}
}
