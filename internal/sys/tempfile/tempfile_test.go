package tempfile

import (
	"bytes"
	"io"
	"os"
	"testing"
)

func TestOnlyTheProcessReadsAFile(t *testing.T) {
	dir, content := t.TempDir(), bytes.Repeat([]byte("secret"), 1000)
	f, err := Create(dir, "test-*")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.Write(content); err != nil {
		t.Fatal(err)
	}
	if got, err := io.ReadAll(io.NewSectionReader(f, 7, f.Size())); err != nil || !bytes.Equal(got, content[7:]) {
		t.Errorf("read %d bytes: %v", len(got), err)
	}
	if onDisk, _ := io.ReadAll(io.NewSectionReader(f.file, 0, f.Size())); len(onDisk) != len(content) || bytes.Contains(onDisk, []byte("secret")) {
		t.Errorf("the disk has %.40q", onDisk)
	}
	if left, _ := os.ReadDir(dir); len(left) > 0 {
		t.Errorf("a crash would leave %v", left)
	}
}
