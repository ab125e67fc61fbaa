package encrypted

import (
	"bytes"
	"fmt"
	"path/filepath"
	"regexp"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// The layout of a header, as package cryptfs describes it in its DESIGN.md.
const (
	magic           = "KVCRYPT1"
	saltAt, saltEnd = 12, 44
)

var dataFile = regexp.MustCompile(`^([0-9]+\.(sst|blob|log)|MANIFEST-[0-9]+)$`)

// salts has the path of each salt that this process has written, on any disk.
var salts sync.Map

// Checked returns a file system for the layers below the cipher. It calls fail if a file of a database is written without a header, if two
// files get the same salt, or if an offset of a file is written twice.
func Checked(fs vfs.FS, fail func(error)) vfs.FS { return checkedFS{fs, fail} }

type checkedFS struct {
	vfs.FS
	fail func(error)
}

func (c checkedFS) Unwrap() vfs.FS { return c.FS }

func (c checkedFS) Create(path string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := c.FS.Create(path, category)
	return c.watch(path, f, err)
}

func (c checkedFS) ReuseForWrite(old, path string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := c.FS.ReuseForWrite(old, path, category)
	return c.watch(path, f, err)
}

func (c checkedFS) watch(path string, f vfs.File, err error) (vfs.File, error) {
	if err != nil || !dataFile.MatchString(filepath.Base(path)) {
		return f, err
	}
	return &checkedFile{File: f, path: path, fail: c.fail}, nil
}

type checkedFile struct {
	vfs.File
	path  string
	fail  func(error)
	begun bool
}

// Write appends, so only a salt can repeat.
func (f *checkedFile) Write(b []byte) (int, error) {
	if !f.begun {
		f.begun = true
		if len(b) < saltEnd || !bytes.HasPrefix(b, []byte(magic)) {
			f.fail(fmt.Errorf("%s is written without a header", f.path))
		} else if other, repeats := salts.LoadOrStore(string(b[saltAt:saltEnd]), f.path); repeats {
			f.fail(fmt.Errorf("%s has the salt of %s", f.path, other))
		}
	}
	return f.File.Write(b)
}

// WriteAt allows zeros, which use no key stream.
func (f *checkedFile) WriteAt(b []byte, at int64) (int, error) {
	if len(bytes.Trim(b, "\x00")) > 0 {
		f.fail(fmt.Errorf("%s is written out of order, at offset %d", f.path, at))
	}
	return f.File.WriteAt(b, at)
}
