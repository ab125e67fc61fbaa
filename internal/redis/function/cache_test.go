package function

import (
	"context"
	"reflect"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/redis/script"
)

// store is a namespace with one function. A get sees the value of its beginning, and then takes some time.
type store struct {
	*Cache
	rows      sync.Map
	id        atomic.Uint32
	gets      atomic.Int64
	getLength time.Duration
}

func newStore(getLength time.Duration) *store {
	s := &store{getLength: getLength}
	s.Cache = NewCache(Config{Scripts: script.NewCache(), NamespaceID: func(string) uint32 { return s.id.Load() }, Get: func(_ context.Context, _ string, key []byte) ([]byte, error) {
		s.gets.Add(1)
		found, _ := s.rows.Load(string(key))
		value, _ := found.([]byte)
		time.Sleep(s.getLength)
		return value, nil
	}})
	return s
}

func (s *store) load(function string) {
	encoded := Set{"lib": {Name: "lib", Functions: []script.Function{{Name: function}}}}.Encode()
	s.rows.Store(database.Functions, encoded)
	s.rows.Store(database.FunctionsDigest, Digest(encoded))
}

func (s *store) has(t *testing.T, function string) bool {
	libraries, err := s.Recent(t.Context(), "app")
	if err != nil {
		t.Fatal(err)
	}
	return libraries.index[function] != nil
}

// The lease counts from before a read, however long that takes.
func TestNoNodeHasOldCodeAfterPropagation(t *testing.T) {
	for _, getLength := range []time.Duration{0, time.Millisecond, lease / 3, 2 * lease} {
		for changeAt := time.Duration(0); changeAt < 6*lease; changeAt += lease / 7 {
			synctest.Test(t, func(t *testing.T) {
				s := newStore(getLength)
				s.load("old")
				var callers sync.WaitGroup
				for i := range 40 {
					callers.Go(func() {
						time.Sleep(time.Duration(i) * lease / 5)
						s.has(t, "old")
					})
				}
				time.Sleep(changeAt)
				s.load("new")
				time.Sleep(Propagation)
				if !s.has(t, "new") {
					t.Errorf("gets take %s: the change after %s is not seen", getLength, changeAt)
				}
				callers.Wait()
			})
		}
	}
}

func TestCallsShareReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore(time.Millisecond)
		s.load("f")
		for i, want := range []int64{2, 3, 4} { // the code is read once, and the digest once for each lease
			var callers sync.WaitGroup
			for range 100 {
				callers.Go(func() { s.has(t, "f") })
			}
			callers.Wait()
			if got := s.gets.Load(); got != want {
				t.Errorf("%d gets after lease %d, want %d", got, i+1, want)
			}
			time.Sleep(lease)
		}
	})
}

func TestALeaseEndsWithItsNamespace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore(0)
		s.load("old")
		s.has(t, "old")
		s.load("new")
		s.id.Add(1)
		if !s.has(t, "new") {
			t.Error("the namespace that has taken the name has the old functions")
		}
	})
}

func TestTheCacheIsBounded(t *testing.T) {
	s := newStore(0)
	s.load("f")
	for range 10 {
		s.id.Add(1)
		libraries, _ := s.Recent(t.Context(), "app")
		s.charge(libraries, cacheBytes/4)
	}
	if len(s.mu.namespaces) != 3 || s.mu.namespaces[s.id.Load()] == nil {
		t.Errorf("the cache has %d bytes in the namespaces %v", s.mu.bytes, s.mu.namespaces)
	}
}

func FuzzDecode(f *testing.F) {
	const stored = "\x01\x03lib\x04code\x02\x01f\x01\x01\x04text\x01g\x00\x00"
	want := Set{"lib": {Name: "lib", Code: "code", Functions: []script.Function{{Name: "f", Flags: script.NoWrites, Description: new("text")}, {Name: "g"}}}}
	if got, err := Decode([]byte(stored)); !reflect.DeepEqual(got, want) {
		f.Errorf("what was stored is read as %v, %v", got, err)
	}
	f.Add([]byte(stored))
	f.Add([]byte(stored[:12]))
	f.Fuzz(func(t *testing.T, b []byte) {
		set, err := Decode(b)
		if again, _ := Decode(set.Encode()); err == nil && !reflect.DeepEqual(set, again) {
			t.Errorf("%q changes when it is encoded", b)
		}
	})
}
