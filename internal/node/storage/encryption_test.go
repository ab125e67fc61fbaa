package storage

import (
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	mathrand "math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/sys/cryptfs"
	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
	"github.com/kvasirdb/kvasir/internal/sys/pebbledir"
	"github.com/kvasirdb/kvasir/internal/test/harness/encrypted"
)

func TestCrashesAndDamageOfAnEncryptedStore(t *testing.T) {
	t.Parallel()
	encrypted.Rerun(t,
		"TestAFlippedBitDoesNotSetTheMarkerBack", "TestARecycledLogIsNotReadFromTheDisk", "TestASecondFaultDuringACut", "TestCollectionStates",
		"TestDamagedBlobFile", "TestDirtyMarksSurviveAPowerCut", "TestFailureAtTheEndOfABlobFile", "TestFullDisk",
		"TestGetsOfAStoreThatIsLargerThanMemory", "TestJoinWithBlobFiles", "TestLostTailBesideAFlush", "TestNoLogFollowsATornOne",
		"TestPowerCutDuringIngest", "TestRemovalAndCrash", "TestReservedClockSurvives", "TestRotIsFoundCutOutAndFilledAgain",
		"TestSetAsideInterrupted", "TestStartOnANearlyFullDisk", "TestStoreIsTheJoinOfAllWrites",
	)
}

func openWithKeys(t *testing.T, disk vfs.FS, keys ...masterkey.Key) (*Store, error) {
	cfg := testConfig(t, disk)
	cfg.FS, cfg.MasterKeys, cfg.MinBlobBytes = disk, keys, 100
	return Open(cfg)
}

func filesOf(t *testing.T, disk vfs.FS) map[string]string {
	names, err := disk.List("data")
	noError(t, err)
	all := map[string]string{}
	for _, name := range names {
		content, _ := pebbledir.ReadFile(disk, "data/"+name, 1<<30) // some are directories, or deleted meanwhile
		all[name] = string(content)
	}
	return all
}

func TestAWrongKeyIsNoDamage(t *testing.T) {
	disk, key := vfs.NewMem(), masterkey.New()
	s, err := openWithKeys(t, disk, key)
	noError(t, err)
	put(t, s, write("k", value(1, "v")))
	closeStore(t, s)
	before := filesOf(t, disk)
	for _, keys := range []masterkey.Keys{nil, {masterkey.New()}} {
		_, err := openWithKeys(t, disk, keys...)
		if !errors.Is(err, cryptfs.ErrKeyNeeded) || errors.Is(err, ErrCorrupt) || !maps.Equal(filesOf(t, disk), before) {
			t.Errorf("with %v the directory has changed, or the error is: %v", keys.IDs(), err)
		}
	}
	s, err = openWithKeys(t, disk, key)
	noError(t, err)
	defer closeStore(t, s)
	wantRecord(t, s, "k", value(1, "v"))
}

// The power fails after each table of a rewrite, first of a plain store and then after a rotation.
func TestARewriteLeavesNoStaleFile(t *testing.T) {
	disk, marker, random := vfs.NewCrashableMem(), rand.Text(), mathrand.New(mathrand.NewPCG(1, 2))
	recordOf := func(i int) []byte { return value(1, marker+strings.Repeat("x", i%2*200)) } // every second one is in a blob file
	const records = 600
	wantRecords := func(s *Store) {
		for i := range records {
			wantRecord(t, s, fmt.Sprint(marker, i), recordOf(i))
		}
	}
	s, err := openWithKeys(t, disk)
	noError(t, err)
	for i := range records {
		put(t, s, write(fmt.Sprint(marker, i), recordOf(i)))
		if i == records/3 {
			compactRecords(t, s)
		} else if i == records/2 {
			noError(t, s.db.Flush())
		}
	}
	for _, isRotation := range []bool{false, true} {
		key := masterkey.New()
		if isRotation {
			noError(t, s.Keyring().Rotate(key))
		}
		closeStore(t, s)
		s, err = openWithKeys(t, disk, key)
		noError(t, err)
		usage := func() cryptfs.Usage {
			u, err := cryptfs.Survey(disk, "data", s.Keyring())
			noError(t, err)
			return u
		}
		if u := usage(); (u.PlainBytes > 0) == isRotation || (u.OldBytes > 0) != isRotation {
			t.Fatalf("before the rewrite: %+v", u)
		}
		noError(t, s.RewriteStale(t.Context(), func(time.Duration) {
			crashed, err := openWithKeys(t, disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50, RNG: random}), key)
			noError(t, err)
			wantRecords(crashed)
			closeStore(t, crashed)
		}))
		poll(t, "the stale files are deleted", func() bool { return usage().PlainBytes+usage().OldBytes == 0 })
		wantRecords(s)
		for name, content := range filesOf(t, disk) {
			if strings.Contains(content, marker) {
				t.Errorf("%s has the marker", name)
			}
		}
	}
	closeStore(t, s)
}
