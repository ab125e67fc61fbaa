package database

import (
	"bytes"
	"slices"
	"testing"
)

func FuzzEachKeyHasItsOwnPlace(f *testing.F) {
	for _, key := range []string{"", "k", "__db@", "__db@9x", "__db@3__:k", "__db@15__:", "__db@16__:k", "__db@03__:k", "__db@0__:", "__db@0__:k",
		"__db@0__:__db@0__:", "__db@0__:__db@3__:k", Checkpoint, Checkpoint + ":any", Functions, FunctionsDigest, "__db@0__:" + Checkpoint} {
		f.Add([]byte(key))
	}
	f.Fuzz(func(t *testing.T, key []byte) {
		for n := range Only + 1 {
			stored := n.Stored(key)
			if index, back, ok := n.Split(stored); !ok || index != n.Index() || !bytes.Equal(back, key) {
				t.Errorf("%q of database %d is stored as %q, which is read as %q of database %d: %t", key, n, stored, back, index, ok)
			}
			if !bytes.HasPrefix(stored, n.PrefixOf(key)) {
				t.Errorf("a scan for %q of database %d misses %q", key, n, stored)
			}
			// Taken as a stored key, it is within the ranges of its database, and of no other.
			index, plain, ok := n.Split(key)
			own := ok && index == n.Index()
			has := func(r Range) bool {
				return bytes.Compare(key, r.Start) >= 0 && (r.End == nil || bytes.Compare(key, r.End) < 0)
			}
			if slices.ContainsFunc(n.Ranges(), has) != own {
				t.Errorf("the ranges of database %d disagree with Split on %q", n, key)
			}
			if own && len(key) > 0 && !bytes.Equal(n.Stored(plain), key) {
				t.Errorf("the stored key %q is listed as %q in database %d, which leads to %q", key, plain, n, n.Stored(plain))
			}
		}
	})
}

func TestKeysStayWhereReleasesHaveStoredThem(t *testing.T) {
	for _, c := range []struct {
		n           Number
		key, stored string
	}{
		{0, "k", "k"}, {0, "", "__db@0__:"}, {0, "__db@9x", "__db@9x"}, {0, "__db@0__:k", "__db@0__:k"}, {0, "__db@16__:k", "__db@16__:k"},
		{3, "k", "__db@3__:k"}, {3, "__db@3__:k", "__db@3__:__db@3__:k"},
		{Only, "", "__db@0__:"}, {Only, "__db@3__:k", "__db@3__:k"},
		{Verbatim, "__db@3__:k", "__db@3__:k"}, {Verbatim, Checkpoint, "__db@0__:follower"},
	} {
		if got := c.n.Stored([]byte(c.key)); string(got) != c.stored {
			t.Errorf("%q of database %d is stored as %q, want %q", c.key, c.n, got, c.stored)
		}
	}
}
