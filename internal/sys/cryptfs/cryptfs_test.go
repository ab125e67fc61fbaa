package cryptfs

import (
	"bytes"
	"errors"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
	"github.com/kvasirdb/kvasir/internal/sys/pebbledir"
)

const dir, secret = "db", "a secret that is longer than a block"

var oldKey, newKey = masterkey.New(), masterkey.New()

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newDisk(t *testing.T) *vfs.MemFS {
	disk := vfs.NewCrashableMem()
	must(t, pebbledir.MakeDir(disk, dir))
	return disk
}

func open(t *testing.T, disk vfs.FS, masters ...masterkey.Key) *Keyring {
	t.Helper()
	k, err := Open(disk, dir, masters)
	must(t, err)
	return k
}

func write(files vfs.FS, name, content string) error {
	f, err := files.Create(dir+"/"+name, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = f.Write([]byte(content))
	return errors.Join(err, f.Sync(), f.Close(), pebbledir.SyncDir(files, dir))
}

func read(t *testing.T, files vfs.FS, name string) string {
	t.Helper()
	b, err := pebbledir.ReadFile(files, dir+"/"+name, 1<<30)
	must(t, err)
	return string(b)
}

func contents(t *testing.T, disk vfs.FS) map[string]string {
	names, err := disk.List(dir)
	must(t, err)
	all := map[string]string{}
	for _, name := range names {
		all[name] = read(t, disk, name)
	}
	return all
}

func flip(t *testing.T, disk vfs.FS, name string, at int) {
	b := []byte(read(t, disk, name))
	b[at] ^= 1
	must(t, write(disk, name, string(b)))
}

func TestAWrongKeyChangesNothing(t *testing.T) {
	disk := newDisk(t)
	open(t, disk, oldKey)
	flip(t, disk, keyFiles[1], 3)
	before := contents(t, disk)
	for _, masters := range []masterkey.Keys{nil, {newKey}} {
		_, err := Open(disk, dir, masters)
		if !errors.Is(err, ErrKeyNeeded) || pebbledir.IsDamage(err) || !strings.Contains(err.Error(), oldKey.ID()) {
			t.Errorf("with %v: %v", masters.IDs(), err)
		}
		if !errors.Is(Check(disk, dir, masters), ErrKeyNeeded) {
			t.Errorf("Check accepts %v", masters.IDs())
		}
	}
	if k := open(t, disk, newKey, oldKey); k.Master() != oldKey.ID() || !maps.Equal(contents(t, disk), before) {
		t.Error("the directory has changed")
	}
}

func TestOneKeyFileIsEnough(t *testing.T) {
	disk := newDisk(t)
	must(t, write(open(t, disk, oldKey).Wrap(disk), "1.sst", secret))
	sound := contents(t, disk)
	for _, name := range keyFiles {
		for at := range sound[name] {
			flip(t, disk, name, at)
			k := open(t, disk, oldKey)
			must(t, k.FixKeyFiles())
			if read(t, k.Wrap(disk), "1.sst") != secret || !maps.Equal(contents(t, disk), sound) {
				t.Fatalf("byte %d of %s is not fixed", at, name)
			}
		}
	}
	must(t, disk.Remove(dir+"/"+keyFiles[0]))
	flip(t, disk, keyFiles[1], 30)
	if _, err := Open(disk, dir, masterkey.Keys{oldKey}); !pebbledir.IsDamage(err) {
		t.Errorf("without key files: %v", err)
	}
	if _, err := Open(disk, dir, nil); !errors.Is(err, ErrKeyNeeded) {
		t.Errorf("without key files and keys: %v", err)
	}
}

// eachFailure runs steps on copies of a disk, so that each write fails once, as does each later one. check gets what a kill or a power cut
// leaves at the first failure, and what is there at the end, as on a full disk.
func eachFailure(t *testing.T, original *vfs.MemFS, steps func(vfs.FS) error, check func(left *vfs.MemFS)) {
	random := rand.New(rand.NewPCG(1, 2))
	for failing := 0; ; failing++ {
		disk, writes := original.CrashClone(vfs.CrashCloneCfg{}), 0
		err := steps(errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind.ReadOrWrite() == errorfs.OpIsRead {
				return nil
			}
			writes++
			if writes-1 == failing {
				for _, percent := range []int{0, 50, 50, 100} {
					check(disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: percent, RNG: random}))
				}
			}
			if writes > failing && op.Kind != errorfs.OpFileClose {
				return syscall.ENOSPC
			}
			return nil
		})))
		check(disk)
		check(disk.CrashClone(vfs.CrashCloneCfg{}))
		if writes <= failing {
			must(t, err)
			return
		}
	}
}

func TestARotationFailsAtEachStep(t *testing.T) {
	disk := newDisk(t)
	must(t, write(open(t, disk, oldKey).Wrap(disk), "1.sst", secret))
	masters := map[string]bool{}
	rotate := func(disk vfs.FS) error {
		k := open(t, disk, oldKey)
		return errors.Join(k.Rotate(newKey), write(k.Wrap(disk), "2.sst", secret), k.CopyStaleTables())
	}
	eachFailure(t, disk, rotate, func(left *vfs.MemFS) {
		k := open(t, left, newKey, oldKey)
		masters[k.Master()] = true
		files := contents(t, k.Wrap(left))
		if files["1.sst"] != secret || len(read(t, left, "1.sst")) <= headerBytes {
			t.Fatalf("the old table reads %.40q", files["1.sst"])
		}
		raw := contents(t, left)["2.sst"]
		isWhole := strings.HasPrefix(raw, labelMagic) && len(strings.TrimRight(raw, "\x00")) > headerBytes
		if isWhole && files["2.sst"] != secret {
			t.Fatalf("the new table reads %.40q", files["2.sst"])
		}
		must(t, k.Rotate(newKey))
		if read(t, open(t, left, newKey).Wrap(left), "1.sst") != secret {
			t.Fatal("a second rotation loses the old table")
		}
	})
	if len(masters) != 2 {
		t.Errorf("the directories need the keys %v, want both", masters)
	}
}

// A rotation has written only the copy. The next start has only the new master key, and the one after that has both.
func TestAKeyFromTheCopyIsSavedBeforeItsUse(t *testing.T) {
	disk := newDisk(t)
	k := open(t, disk, oldKey)
	before := read(t, disk, keyFiles[0])
	must(t, k.Rotate(newKey))
	must(t, write(disk, keyFiles[0], before))
	must(t, write(open(t, disk, newKey).Wrap(disk), "1.sst", secret))
	if read(t, open(t, disk, newKey, oldKey).Wrap(disk), "1.sst") != secret {
		t.Error("the table is lost")
	}
}

func TestTheFirstStartFailsAtEachStep(t *testing.T) {
	disk := newDisk(t)
	must(t, write(disk, "1.sst", secret))
	start := func(disk vfs.FS) error {
		k, err := Open(disk, dir, masterkey.Keys{oldKey})
		if err != nil {
			return err
		}
		return k.CopyStaleTables()
	}
	eachFailure(t, disk, start, func(left *vfs.MemFS) {
		raw := contents(t, left)
		if _, guarded := raw[guardName]; !guarded && raw["1.sst"] != secret {
			t.Fatal("a program without encryption would take the table for a damaged one")
		}
		k := open(t, left, oldKey)
		must(t, k.CopyStaleTables())
		if read(t, k.Wrap(left), "1.sst") != secret || strings.Contains(read(t, left, "1.sst"), secret) {
			t.Fatal("the table is lost, or plain")
		}
	})
}

func TestPebbleAloneRefusesAnEncryptedDirectory(t *testing.T) {
	disk := newDisk(t)
	db, err := pebble.Open(dir, &pebble.Options{FS: open(t, disk, oldKey).Wrap(disk)})
	must(t, err)
	must(t, errors.Join(db.Set([]byte(secret), nil, pebble.Sync), db.Flush(), db.Close()))
	before := contents(t, disk)
	if _, err = pebble.Open(dir, &pebble.Options{FS: disk}); err == nil || pebbledir.IsDamage(err) || !maps.Equal(contents(t, disk), before) {
		t.Errorf("it has changed the directory, or says: %v", err)
	}
}

func TestOneLabelIsEnough(t *testing.T) {
	disk := newDisk(t)
	files := open(t, disk, oldKey).Wrap(disk)
	for _, label := range labelOffsets {
		for at := range labelBytes {
			must(t, write(files, "1.sst", secret))
			flip(t, disk, "1.sst", int(label)+at)
			info, err := files.Stat(dir + "/1.sst")
			if err != nil || info.Size() != int64(len(secret)) || read(t, files, "1.sst") != secret {
				t.Fatalf("byte %d of the label at %d: %v", at, label, err)
			}
		}
	}
}

// A user may store any bytes, also the header of another cluster's file.
func TestNoValueMakesAPlainFileLookEncrypted(t *testing.T) {
	other, disk := newDisk(t), newDisk(t)
	must(t, write(open(t, other, oldKey).Wrap(other), "1.log", secret))
	value := read(t, other, "1.log")
	must(t, write(disk, "1.log", value))
	if read(t, open(t, disk, oldKey).Wrap(disk), "1.log") != value {
		t.Error("the plain file reads differently")
	}
}

func TestARecycledLogHasANewKeyStream(t *testing.T) {
	disk := newDisk(t)
	files := open(t, disk, oldKey).Wrap(disk)
	must(t, write(files, "1.log", secret+secret))
	before := read(t, disk, "1.log")
	f, err := files.ReuseForWrite(dir+"/1.log", dir+"/2.log", vfs.WriteCategoryUnspecified)
	must(t, err)
	_, err = io.WriteString(f, secret)
	must(t, err)
	if _, err := f.WriteAt([]byte(secret), 0); err == nil {
		t.Error("an offset can be written twice")
	}
	must(t, f.Close())
	if content := read(t, files, "2.log"); !strings.HasPrefix(content, secret) || strings.Count(content, secret) != 1 {
		t.Errorf("the log reads %q", content)
	}
	if strings.Contains(read(t, disk, "2.log"), before[headerBytes:][:len(secret)]) {
		t.Error("the same content has the same ciphertext")
	}
}

func TestSurvey(t *testing.T) {
	disk := newDisk(t)
	content := func(fileBytes int) string { return string(bytes.Repeat([]byte{1}, fileBytes-headerBytes)) }
	must(t, write(disk, "1.sst", "12345"))
	must(t, write(disk, "audit.log", "plain by design"))
	k := open(t, disk, oldKey)
	must(t, errors.Join(write(k.Wrap(disk), "2.blob", content(10000)), write(k.Wrap(disk), "3.log", content(5000))))
	must(t, k.Rotate(newKey))
	must(t, write(k.Wrap(disk), "MANIFEST-4", content(7000)))
	must(t, disk.MkdirAll(dir+"/lost-1", 0o755))
	must(t, write(disk, "lost-1/5.log", "12"))
	got, err := Survey(disk, dir, k)
	if want := (Usage{PlainBytes: 7, OldBytes: 15000, CurrentBytes: 7000, LogBytes: 5000, AsideBytes: 2}); got != want || err != nil {
		t.Errorf("got %+v, want %+v: %v", got, want, err)
	}
}

func FuzzKeyFile(f *testing.F) {
	f.Add(seal(oldKey, []storeKey{{1}, {2}}).file)
	f.Fuzz(func(t *testing.T, file []byte) {
		if keys, _ := unseal(file, masterkey.Keys{oldKey}); keys != nil && !slices.Equal(keys.all, []storeKey{{1}, {2}}) {
			t.Error("a changed file gives the keys", keys.all)
		}
	})
}
