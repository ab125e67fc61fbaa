package directio

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"go.uber.org/goleak"
)

// setUp returns a reader, and the descriptor and content of a file that ends within a page.
func setUp(t *testing.T) (*Reader, uintptr, []byte) {
	content, path := make([]byte, 1_000_001), filepath.Join(t.TempDir(), "file")
	rand.NewChaCha8([32]byte{}).Read(content)
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	if err := Enable(f.Fd()); err != nil {
		t.Skipf("the file system has no direct I/O: %v", err)
	}
	r, err := NewReader()
	if err != nil {
		t.Skipf("the system has no asynchronous I/O: %v", err)
	}
	t.Cleanup(func() {
		if err := r.Close(); err != nil {
			t.Error(err)
		}
		goleak.VerifyNone(t)
	})
	return r, f.Fd(), content
}

func TestReadAt(t *testing.T) {
	r, fd, content := setUp(t)
	for _, c := range []struct {
		at, n int
		want  bool
	}{
		{0, 1, true}, {PageBytes - 1, 2, true}, {PageBytes, PageBytes, true}, {PageBytes - 1, MaxBytes, true}, {len(content) - 10, 10, true},
		{0, MaxBytes + 1, false}, {len(content) - 10, 11, false}, {2 * len(content), 1, false}, {-1, 1, false},
	} {
		b := make([]byte, c.n)
		if ok := r.ReadAt(fd, b, int64(c.at)); ok != c.want || ok && !bytes.Equal(b, content[c.at:][:c.n]) {
			t.Errorf("%d bytes at %d: filled is %t, want %t and the bytes of the file", c.n, c.at, ok, c.want)
		}
	}
}

// There are more callers than requests, and the kernel refuses the reads of some in the middle of a batch.
func TestEachCallerGetsItsOwnBytes(t *testing.T) {
	r, fd, content := setUp(t)
	const noFile = 1 << 30
	var wg sync.WaitGroup
	for caller := range 3 * depth {
		wg.Go(func() {
			rng := rand.New(rand.NewPCG(1, uint64(caller)))
			for range 10 {
				b, at := make([]byte, 1+rng.IntN(2*PageBytes)), rng.IntN(len(content)-2*PageBytes)
				if caller%7 == 0 && r.ReadAt(noFile, b, int64(at)) {
					t.Error("a descriptor without a file was read")
				}
				if !r.ReadAt(fd, b, int64(at)) || !bytes.Equal(b, content[at:][:len(b)]) {
					t.Errorf("%d bytes at %d are missing or wrong", len(b), at)
				}
			}
		})
	}
	wg.Wait()
}
