package storage

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestReadsPastThePageCache(t *testing.T) {
	content, path := make([]byte, 100_001), filepath.Join(t.TempDir(), "1.blob")
	rand.NewChaCha8([32]byte{}).Read(content)
	noError(t, os.WriteFile(path, content, 0o600))
	f := &blobReadFile{bypass: new(atomic.Bool), reopen: func() (vfs.File, error) { return vfs.Default.Open(path) }}
	f.bypass.Store(true)
	var err error
	f.File, err = f.reopen()
	noError(t, err)
	defer f.Close()
	for _, r := range [][2]int{{1, 2}, {4095, 4097}, {8192, 12288}, {5, 50_000}, {99_000, 100_001}, {0, 10}, {10, 20}} {
		got := make([]byte, r[1]-r[0])
		if n, err := f.ReadAt(got, int64(r[0])); err != nil || !bytes.Equal(got[:n], content[r[0]:r[1]]) {
			t.Errorf("bytes %v are wrong: %d were read, %v", r, n, err)
		}
	}
	if n, err := f.ReadAt(make([]byte, 10), 100_000); n != 1 || err == nil {
		t.Errorf("a read past the end returns %d, %v", n, err)
	}
}
