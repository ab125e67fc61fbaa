package cryptfs

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/sys/keystream"
)

// holdsData reports whether a file is of a kind that is encrypted: a table, a blob file, a write-ahead log or a manifest.
func holdsData(path string) bool {
	name := filepath.Base(path)
	if isManifest(name) {
		return true
	}
	number, kind, _ := strings.Cut(name, ".")
	return strings.Trim(number, "0123456789") == "" && (kind == "sst" || kind == "blob" || kind == "log")
}

func isManifest(name string) bool { return strings.HasPrefix(name, "MANIFEST-") }

// Wrap returns a file system that encrypts the database's files on another one. It reads a file without a valid header as a plain one.
// It must be the outermost layer: those below may read a file's descriptor, or write zeros ahead of its content.
func (k *Keyring) Wrap(below vfs.FS) vfs.FS {
	if k == nil {
		return below
	}
	return encryptedFS{below, k}
}

type encryptedFS struct {
	vfs.FS
	keyring *Keyring
}

func (e encryptedFS) Unwrap() vfs.FS { return e.FS }

func (e encryptedFS) Create(path string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := e.FS.Create(path, category)
	if err != nil || !holdsData(path) {
		return f, err
	}
	return e.keyring.encrypt(f)
}

// ReuseForWrite gives the file a new salt. Its former content then reads as noise, which Pebble takes for the end of a log.
func (e encryptedFS) ReuseForWrite(oldPath, path string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := e.FS.ReuseForWrite(oldPath, path, category)
	if err != nil || !holdsData(path) {
		return f, err
	}
	return e.keyring.encrypt(f)
}

func (e encryptedFS) Open(path string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := e.FS.Open(path, opts...)
	if err != nil || !holdsData(path) {
		return f, err
	}
	decrypted, err := e.keyring.Decrypt(f)
	if err != nil {
		f.Close() // it was only read
		return nil, err
	}
	return decrypted, nil
}

func (e encryptedFS) OpenReadWrite(path string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	if holdsData(path) {
		return nil, fmt.Errorf("%s: %w", path, errOverwrite)
	}
	return e.FS.OpenReadWrite(path, category, opts...)
}

// Stat returns the size of a file's content. If the header cannot be read, the first read of the file reports that.
func (e encryptedFS) Stat(path string) (vfs.FileInfo, error) {
	if !holdsData(path) {
		return e.FS.Stat(path)
	}
	h, info, err := e.keyring.inspect(path)
	if info == nil {
		return nil, err
	}
	if h.valid || err != nil {
		return contentInfo{info}, nil
	}
	return info, nil
}

func (e encryptedFS) List(dir string) ([]string, error) {
	names, err := e.FS.List(dir)
	return slices.DeleteFunc(names, func(name string) bool { return name == guardName }), err
}

// inspect reads the header of a file on the disk itself. If only that read fails, it returns the file's size with the error.
func (k *Keyring) inspect(path string) (header, vfs.FileInfo, error) {
	f, err := k.disk.Open(path)
	if err != nil {
		return header{}, nil, err
	}
	defer f.Close()
	return k.headerOf(f)
}

func (k *Keyring) headerOf(f vfs.File) (header, vfs.FileInfo, error) {
	info, err := f.Stat()
	if err != nil {
		return header{}, nil, err
	}
	h, err := k.keys.Load().readHeader(f, info.Size())
	return h, info, err
}

// Decrypt returns the content of a file that is open for reading. Closing the result closes the file.
func (k *Keyring) Decrypt(f vfs.File) (vfs.File, error) {
	if k == nil {
		return f, nil
	}
	h, _, err := k.headerOf(f)
	if err != nil || !h.valid {
		return f, err
	}
	return &file{File: f, stream: h.stream}, nil
}

// encrypt writes the header of a file that is open at its start. It closes the file after an error.
func (k *Keyring) encrypt(f vfs.File) (vfs.File, error) {
	page, stream := k.keys.Load().newHeader()
	if _, err := f.Write(page); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &file{File: f, stream: stream, writer: stream.Writer(f)}, nil
}

// errOverwrite refuses a second write to an offset. The two ciphertexts together would reveal both contents.
var errOverwrite = errors.New("an encrypted file is written once, from start to end")

// file is the content of an encrypted file. Its offsets begin after the header.
type file struct {
	vfs.File
	stream keystream.Stream
	// writer is nil if the file is open for reading.
	writer *keystream.Writer
	// read is the offset of the next Read.
	read int64
}

func (f *file) Write(b []byte) (int, error) {
	if f.writer == nil {
		return 0, errOverwrite
	}
	return f.writer.Write(b)
}

func (f *file) WriteAt([]byte, int64) (int, error) { return 0, errOverwrite }

func (f *file) ReadAt(b []byte, at int64) (int, error) {
	n, err := f.File.ReadAt(b, headerBytes+at)
	f.stream.Decrypt(b[:n], at)
	return n, err
}

func (f *file) Read(b []byte) (int, error) {
	n, err := f.ReadAt(b, f.read)
	f.read += int64(n)
	if n > 0 && err == io.EOF {
		err = nil
	}
	return n, err
}

func (f *file) Preallocate(at, n int64) error     { return f.File.Preallocate(headerBytes+at, n) }
func (f *file) Prefetch(at, n int64) error        { return f.File.Prefetch(headerBytes+at, n) }
func (f *file) SyncTo(length int64) (bool, error) { return f.File.SyncTo(headerBytes + length) }

func (f *file) Stat() (vfs.FileInfo, error) {
	info, err := f.File.Stat()
	if err != nil {
		return nil, err
	}
	return contentInfo{info}, nil
}

// contentInfo describes an encrypted file without its header, of which a crash may have left only a part.
type contentInfo struct{ vfs.FileInfo }

func (i contentInfo) Size() int64 { return max(0, i.FileInfo.Size()-headerBytes) }
