package storage

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"
)

func TestARecycledLogIsNotReadFromTheDisk(t *testing.T) {
	const size, commit = 4<<20 + 100, 5000
	old, path := filepath.Join(t.TempDir(), "1.log"), filepath.Join(t.TempDir(), "2.log")
	noError(t, os.WriteFile(old, bytes.Repeat([]byte{1}, size), 0o600))
	f, err := walFS{vfs.Default, &engine{}}.ReuseForWrite(old, path, vfs.WriteCategoryUnspecified)
	noError(t, err)
	defer f.Close()
	noError(t, f.Sync())
	noError(t, unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))

	var before, after unix.Rusage
	var want []byte
	noError(t, unix.Getrusage(unix.RUSAGE_SELF, &before))
	for i := 0; len(want) < size; i++ {
		b := bytes.Repeat([]byte{byte(2 + i%200)}, []int{commit, 1, 4096 - len(want)%4096}[i%3])
		want = append(want, b...)
		_, err := f.Write(b)
		noError(t, err)
	}
	noError(t, unix.Getrusage(unix.RUSAGE_SELF, &after))
	if read := (after.Inblock - before.Inblock) * 512; read > size/8 {
		t.Errorf("%d bytes were read to write %d", read, size)
	}
	if got, err := os.ReadFile(path); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the file has %d bytes, which are not the %d that were written: %v", len(got), len(want), err)
	}
}
