package client

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// scriptedMirror is a mirror whose watch tells what a test says.
type scriptedMirror struct {
	*Mirror
	t       *testing.T
	changes chan Change
	fail    chan error
	// told has the keys that a loop over Changes got since the last check.
	told    []string
	telling sync.Mutex
}

func storedAt(key, value string, at uint64) Change {
	return Change{Kind: Stored, Key: []byte(key), Value: []byte(value), Version: Version{Timestamp: at}, Timestamp: at}
}

func deletedAt(key string, at uint64) Change {
	return Change{Kind: Deleted, Key: []byte(key), Version: Version{Timestamp: at}, Timestamp: at}
}

func watermarkAt(at uint64) Change {
	return Change{Kind: Watermark, Timestamp: at, Time: time.UnixMilli(int64(at))}
}

func (s *scriptedMirror) watch(ctx context.Context) iter.Seq2[Change, error] {
	return func(yield func(Change, error) bool) {
		for more := true; more; {
			select {
			case c := <-s.changes:
				more = yield(c, nil)
			case err := <-s.fail:
				more = yield(Change{}, err)
			case <-ctx.Done():
				more = yield(Change{}, ctx.Err())
			}
		}
	}
}

func newScriptedMirror(t *testing.T) *scriptedMirror {
	return &scriptedMirror{t: t, changes: make(chan Change, 100), fail: make(chan error, 1)}
}

// withMirror runs a test in a bubble, with a mirror whose first list has some records.
func withMirror(t *testing.T, get valueGetter, list []Change, test func(*testing.T, *scriptedMirror)) {
	synctest.Test(t, func(t *testing.T) {
		s := newScriptedMirror(t)
		s.send(slices.Concat([]Change{{Kind: Listing}}, list, []Change{{Kind: Listed}})...)
		ctx, cancel := context.WithCancel(t.Context())
		var err error
		if s.Mirror, err = startMirror(ctx, s.watch, get, time.Now, false); err != nil {
			t.Fatal(err)
		}
		cancel() // it only limits the first list
		defer s.Close()
		go func() {
			for keys := range s.Changes(t.Context()) {
				s.telling.Lock()
				for _, key := range keys {
					s.told = append(s.told, string(key))
				}
				s.telling.Unlock()
			}
		}()
		synctest.Wait()
		test(t, s)
	})
}

func (s *scriptedMirror) send(changes ...Change) {
	for _, c := range changes {
		s.changes <- c
	}
	synctest.Wait()
}

// want checks the records, and which keys were told since the last check.
func (s *scriptedMirror) want(records, told string) {
	s.t.Helper()
	synctest.Wait()
	var all []string
	for r := range s.All() {
		if got, ok := s.Get(r.Key); !ok || got.Version != r.Version {
			s.t.Errorf("All has %+v, and Get returns %+v, %t", r, got, ok)
		}
		all = append(all, fmt.Sprintf("%s=%s", r.Key, r.Value))
	}
	if got := strings.Join(all, " "); got != records || s.Len() != len(all) {
		s.t.Errorf("%d records: %q, want %q", s.Len(), got, records)
	}
	s.telling.Lock()
	defer s.telling.Unlock()
	slices.Sort(s.told)
	if got := strings.Join(slices.Compact(s.told), " "); got != told {
		s.t.Errorf("told of %q, want %q", got, told)
	}
	s.told = nil
}

func TestMirrorSwapsInAList(t *testing.T) {
	withMirror(t, nil, []Change{storedAt("b", "1", 1), storedAt("a", "1", 2), storedAt("c", "1", 9)}, func(t *testing.T, s *scriptedMirror) {
		s.want("a=1 b=1 c=1", "a b c")
		s.send(Change{Kind: Listing}, storedAt("x", "2", 5), watermarkAt(6))
		s.want("a=1 b=1 c=1", "")
		if !s.Watermark().IsZero() {
			t.Errorf("half a list has the watermark %s", s.Watermark())
		}
		// The list begins again, without x. Versions go back when namespaces are swapped.
		s.send(Change{Kind: Listing}, storedAt("a", "1", 2), storedAt("c", "2", 3), storedAt("d", "2", 7), Change{Kind: Listed}, watermarkAt(8))
		s.want("a=1 c=2 d=2", "b c d")
		if got := s.Watermark().UnixMilli(); got != 8 {
			t.Errorf("the watermark is %d", got)
		}
	})
}

func TestMirrorKeepsDeletions(t *testing.T) {
	withMirror(t, nil, nil, func(t *testing.T, s *scriptedMirror) {
		s.send(storedAt("a", "1", 3), storedAt("b", "2", 4), deletedAt("a", 5), watermarkAt(2))
		s.want("b=2", "a b")
		s.send(storedAt("a", "1", 3), storedAt("b", "1", 3), storedAt("b", "2", 4), deletedAt("b", 3), deletedAt("c", 7))
		s.want("b=2", "")
		if s.send(watermarkAt(5)); len(s.mu.records.deleted) != 1 {
			t.Errorf("deletions after the watermark: %v", s.mu.records.deleted)
		}
	})
}

func TestMirrorHidesExpiredValues(t *testing.T) {
	withMirror(t, nil, nil, func(t *testing.T, s *scriptedMirror) {
		expiring := func(key string, after time.Duration) Change {
			c := storedAt(key, "1", 5)
			c.ExpiresAt = time.Now().Add(after)
			return c
		}
		s.send(expiring("a", 300*time.Millisecond), expiring("b", time.Millisecond), expiring("c", time.Millisecond), expiring("d", time.Millisecond))
		s.send(expiring("b", time.Hour), storedAt("c", "2", 6)) // b keeps its version
		s.want("a=1 b=1 c=2 d=1", "a b c d")
		time.Sleep(500 * time.Millisecond)
		if _, ok := s.Get([]byte("a")); ok {
			t.Error("Get returns a value that has expired")
		}
		s.want("b=1 c=2", "")
		time.Sleep(time.Second)
		s.send(storedAt("a", "older", 4))
		s.want("b=1 c=2", "a d")
	})
}

func TestMirrorGetsValues(t *testing.T) {
	asked := 0
	get := func(_ context.Context, key []byte) (Record, error) {
		switch string(key) {
		case "gone":
			return Record{}, ErrNotFound
		case "secret":
			return Record{}, ErrNotAllowed
		}
		if asked++; asked == 1 {
			return Record{}, ErrUnavailable
		}
		return Record{Value: []byte("read"), Version: Version{Timestamp: 7}}, nil
	}
	bare := func(key string) Change {
		c := storedAt(key, "", 5)
		c.WithoutValue = true
		return c
	}
	withMirror(t, get, []Change{storedAt("gone", "1", 1)}, func(t *testing.T, s *scriptedMirror) {
		s.send(bare("a"), bare("gone"), deletedAt("a", 6), watermarkAt(6))
		if s.want("gone=1", "gone"); !s.Watermark().IsZero() {
			t.Error("the watermark has passed a value that is missing")
		}
		time.Sleep(time.Second)
		s.want("a=read", "a gone")
		s.send(bare("secret"), watermarkAt(9))
		if !errors.Is(s.Err(), ErrNotAllowed) || s.Watermark().UnixMilli() != 6 {
			t.Errorf("after a get was refused: %v, watermark %d", s.Err(), s.Watermark().UnixMilli())
		}
	})
}

func TestMirrorEnds(t *testing.T) {
	withMirror(t, nil, []Change{storedAt("a", "1", 1)}, func(t *testing.T, s *scriptedMirror) {
		if s.Err() != nil {
			t.Error(s.Err())
		}
		s.fail <- ErrFeedOff
		for range s.Changes(t.Context()) { // ends with the mirror
		}
		if s.Close(); s.Err() != ErrFeedOff {
			t.Errorf("the error is %v", s.Err())
		}
		s.want("a=1", "a")
	})
	withMirror(t, nil, nil, func(t *testing.T, s *scriptedMirror) {
		if s.Close(); s.Err() != ErrClosed {
			t.Errorf("after Close: %v", s.Err())
		}
		s = newScriptedMirror(t)
		s.send(Change{Kind: Listing}, storedAt("a", "1", 1))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := startMirror(ctx, s.watch, nil, time.Now, false); err != context.DeadlineExceeded {
			t.Errorf("half a list: %v", err)
		}
		s.fail <- ErrFeedOff
		if _, err := startMirror(t.Context(), s.watch, nil, time.Now, false); err != ErrFeedOff {
			t.Errorf("no list: %v", err)
		}
	})
}

func TestMirrorOfASnapshotChangesAtWatermarks(t *testing.T) {
	withMirror(t, nil, nil, func(t *testing.T, s *scriptedMirror) {
		s.send(Change{Kind: Listing}, storedAt("ann", "10", 1), storedAt("bob", "0", 1), Change{Kind: Listed, IsSnapshot: true})
		s.want("ann=10 bob=0", "ann bob")
		s.send(storedAt("ann", "7", 2))
		s.want("ann=10 bob=0", "")
		s.send(storedAt("bob", "3", 2), watermarkAt(2), deletedAt("ann", 3))
		s.want("ann=7 bob=3", "ann bob")
		// The namespace was converted to a plain one.
		s.send(Change{Kind: Listing}, storedAt("ann", "7", 2), Change{Kind: Listed}, storedAt("eve", "1", 4))
		s.want("ann=7 eve=1", "bob eve")
	})
}
