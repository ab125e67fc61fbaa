package storage

import (
	"bytes"
	"math/rand/v2"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// badSectorFile counts its reads, and fails those that include a byte.
type badSectorFile struct {
	vfs.File
	bad   int64
	reads int
}

func (f *badSectorFile) ReadAt(b []byte, at int64) (int, error) {
	if f.reads++; at <= f.bad && f.bad < at+int64(len(b)) {
		return 0, syscall.EIO
	}
	return f.File.ReadAt(b, at)
}

func TestTablesAreReadInLargePieces(t *testing.T) {
	const block, blocks = 4200, 250
	content, disk := make([]byte, block*blocks), vfs.NewMem()
	rand.NewChaCha8([32]byte{}).Read(content)
	putFile(t, disk, "table", bytes.Clone(content)) // under the race detector, the file system scrambles what it is given
	free := newInputBuffers()
	for _, bad := range []int64{-1, 100*block + 1} {
		file, err := disk.Open("table")
		noError(t, err)
		counted := &badSectorFile{File: file, bad: bad}
		f, got := free.attach(counted), make([]byte, block)
		for i := range blocks {
			n, err := f.ReadAt(got, int64(i*block))
			if damaged := bad >= 0 && i == 100; (err != nil) != damaged || !damaged && !bytes.Equal(got[:n], content[i*block:][:block]) {
				t.Fatalf("block %d with damage at %d: %d bytes, %v", i, bad, n, err)
			}
		}
		if bad < 0 && counted.reads > blocks/25 {
			t.Errorf("%d blocks took %d reads", blocks, counted.reads)
		}
		if n, err := f.ReadAt(got, 3); err != nil || !bytes.Equal(got[:n], content[3:][:block]) {
			t.Errorf("a read before the buffer returns %d bytes, %v", n, err)
		}
		if n, err := f.ReadAt(got, block*blocks-1); n != 1 || err == nil {
			t.Errorf("a read past the end returns %d, %v", n, err)
		}
		noError(t, f.Close())
	}
	for i := range maxInputBuffers + 1 {
		if _, buffered := free.attach(&badSectorFile{}).(*sequentialFile); buffered != (i < maxInputBuffers) {
			t.Errorf("table %d has a buffer: %t", i+1, buffered)
		}
	}
}
