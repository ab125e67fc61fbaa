package raftgroup

import (
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/sys/cryptfs"
	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
	"github.com/kvasirdb/kvasir/internal/test/harness/encrypted"
)

func TestCrashesOfAnEncryptedRaftStore(t *testing.T) {
	t.Parallel()
	encrypted.Rerun(t,
		"TestLogStoreMatchesModel", "TestCrashWhileCreating", "TestDamagedLogIsNoticed", "TestLostTailIsRefused", "TestTornMark", "TestFoundingCutShort",
		"TestTheOnlyServerKeepsItsDamagedStore", "TestOneOfSeveralServersSetsItsDamagedStoreAside", "TestLeaderCrash", "TestRecover",
	)
}

func TestAStartLeavesNoStaleFile(t *testing.T) {
	disk, first, second := vfs.NewMem(), masterkey.New(), masterkey.New()
	open := func(keys ...masterkey.Key) (*store, error) {
		return openStore(disk, "raft", keys, slog.New(slog.DiscardHandler), func(err error) { panic(err) })
	}
	start := func(keys ...masterkey.Key) *store {
		s, err := open(keys...)
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	wantCurrent := func(s *store) {
		t.Helper()
		usage, err := cryptfs.Survey(disk, "raft", s.keyring)
		if value, _ := s.Get([]byte("name")); string(value) != "value" || err != nil || usage.PlainBytes+usage.OldBytes != usage.LogBytes {
			t.Errorf("the value is %q, and the files are %+v: %v", value, usage, err)
		}
	}
	s := start()
	if err := errors.Join(s.Set([]byte("name"), []byte("value")), s.db.Flush(), s.close()); err != nil {
		t.Fatal(err)
	}
	s = start(first)
	wantCurrent(s)
	if err := errors.Join(s.keyring.Rotate(second), s.close()); err != nil {
		t.Fatal(err)
	}
	if _, err := open(first); !errors.Is(err, cryptfs.ErrKeyNeeded) || errors.Is(err, errDamaged) || !strings.Contains(err.Error(), second.ID()) {
		t.Errorf("with the former key: %v", err)
	}
	s = start(second)
	defer mustClose(t, s)
	wantCurrent(s)
}

// The others have just restarted, so their state machines do not know of the requirement yet.
func TestAServerWithoutARequiredKeyStoresNothing(t *testing.T) {
	for _, store := range []string{"empty", "a plain copy"} {
		t.Run(store, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				keys := masterkey.Keys{masterkey.New()}
				c := newCluster(t, 1, Config{MasterKeys: masterkey.Keys{}})
				defer c.stop()
				c.mustPropose(980, 989)
				c.waitEqual()
				plain, had := vfs.NewCrashableMem(), uint64(0)
				if store != "empty" {
					plain = c.members["b"].fs.CrashClone(vfs.CrashCloneCfg{})
					had, _ = c.server("b").store.LastIndex()
				}
				c.restartAllWith(keys, "a", "b", "c")
				c.mustPropose(990, 1000) // the last one is requireKey
				want := c.waitEqual()
				c.restartAllWith(keys, "a", "c")

				ended := make(chan error, 1)
				c.config.MasterKeys, c.config.Fatal = masterkey.Keys{}, func(err error) { ended <- err }
				c.members["b"].fs = plain
				c.start("b")
				select {
				case err := <-ended:
					if !errors.Is(err, ErrKeyRequired) {
						t.Errorf("the server ends with %v", err)
					}
				case <-time.After(time.Minute):
					t.Error("the server runs without a key")
				}
				if last, err := c.server("b").store.LastIndex(); last != had || err != nil {
					t.Errorf("the server has stored %d entries in clear: %v", last-had, err)
				}

				c.crash("b")
				c.config.MasterKeys = keys
				c.start("b")
				c.present("b")
				if got := c.waitEqual(); !slices.Equal(got, want) {
					t.Errorf("with a key, the server gets %v", got)
				}
			})
		})
	}
}

// restartAllWith ends all servers, and starts some of them with keys.
func (c *cluster) restartAllWith(keys masterkey.Keys, names ...string) {
	for _, s := range clusterServers {
		c.crash(s.Name)
	}
	c.config.MasterKeys = keys
	for _, name := range names {
		c.start(name)
	}
}

func TestServersWithAndWithoutAKeyWorkTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, Config{MasterKeys: masterkey.Keys{}})
		defer c.stop()
		c.mustPropose(1, 5)
		c.restartAllWith(masterkey.Keys{masterkey.New()}, "a", "c")
		c.mustPropose(6, 10)
		c.config.MasterKeys = masterkey.Keys{}
		c.start("b")
		c.mustHave(1, 10)
		c.crash("c")
		c.mustPropose(11, 15)
	})
}
