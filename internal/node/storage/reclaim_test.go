package storage

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// large does not compress.
var large = func() string {
	b := make([]byte, 100_000)
	rand.NewChaCha8([32]byte{1}).Read(b)
	return string(b)
}()

// fill writes records into a namespace until the store refuses them, and returns how many.
func fill(t *testing.T, s *Store, namespace uint32) (n int) {
	t.Helper()
	for ; s.Disk.RefusesRecords() == ""; n++ {
		put(t, s, Write{Namespace: namespace, Vnode: uint32(n % 4), Key: fmt.Append(nil, n), Record: value(1, large)})
		s.Disk.Check()
	}
	return n
}

// deleteFilled deletes what fill wrote, up to n.
func deleteFilled(t *testing.T, s *Store, namespace uint32, n int) {
	t.Helper()
	for i := range n {
		putAgain(t, s, Write{Namespace: namespace, Vnode: uint32(i % 4), Key: fmt.Append(nil, i), Record: tombstone(2)})
	}
}

// putAgain applies a record and waits until it is on disk, checking the disk and trying again
// while it is refused.
func putAgain(t *testing.T, s *Store, w Write) {
	t.Helper()
	for end := time.Now().Add(time.Minute); ; s.Disk.Check() {
		c, err := s.Apply([]Write{w}, nil)
		if err == nil {
			err = c.Wait()
		}
		if err == nil {
			return
		}
		if !errors.Is(err, ErrDiskFull) || time.Now().After(end) {
			t.Fatalf("%s: %v", s.Disk.RefusesRecords(), err)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// Whatever deletes the records that filled a disk makes the store take others again, without a
// restart.
func TestDeletesFreeAFullDisk(t *testing.T) {
	for name, free := range map[string]func(t *testing.T, s *Store, n int){
		"one by one": func(t *testing.T, s *Store, n int) {
			deleteFilled(t, s, 2, n)
		},
		"some of them": func(t *testing.T, s *Store, n int) {
			deleteFilled(t, s, 2, n/2)
		},
		"dead ones are collected": func(t *testing.T, s *Store, n int) {
			deleteFilled(t, s, 2, n)
			keys := make([][][]byte, 4)
			for i := range n {
				keys[i%4] = append(keys[i%4], fmt.Append(nil, i))
			}
			for vnode, keys := range keys {
				if err := s.GC.Certify(Place{2, uint32(vnode)}, hlc.Timestamp(2), []uint64{1}); err != nil {
					t.Fatal(err)
				}
				if removed, err := s.remove(Place{2, uint32(vnode)}, keys); err != nil || removed != len(keys) {
					t.Fatal(removed, err)
				}
			}
		},
		"the namespace is dropped": func(t *testing.T, s *Store, _ int) {
			if err := s.DropNamespace(2); err != nil {
				t.Fatal(err)
			}
		},
		"vnodes are wiped": func(t *testing.T, s *Store, _ int) {
			if err := s.WipeVnodes([]uint32{2}, []uint32{0, 1, 2}, "moved", nil); err != nil {
				t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, fs := newSmallDisk(160 << 20)
			cfg := testConfig(t, fs)
			cfg.MemTableBytes = 1 << 20
			s, err := Open(cfg)
			if err != nil {
				t.Fatal(err)
			}
			defer closeStore(t, s)
			n := fill(t, s, 2)
			if _, err := s.Apply([]Write{write("a", value(1, "x"))}, nil); !errors.Is(err, ErrDiskFull) {
				t.Fatalf("error = %v, want ErrDiskFull", err)
			}
			free(t, s, n)
			putAgain(t, s, write("more", value(1, large)))
		})
	}
}

// What is put back does not take the place of all deleted records, which were noted before: both end at
// the same key.
func TestHintsPutBack(t *testing.T) {
	r := deletedRanges{wake: make(chan struct{}, 1)}
	r.mu.ranges = map[keyRange]struct{}{}
	r.noting.Store(true)
	r.note(allHints)
	r.noteAll()
	first, _ := r.next()
	r.putBack(first)
	var left []keyRange
	for k, ok := r.next(); ok; k, ok = r.next() {
		left = append(left, k)
	}
	if want := []keyRange{allHints, deletable}; !slices.Equal(left, want) {
		t.Errorf("%q are left, want %q", left, want)
	}
}
