// Package tempfile has temporary files for users' data. Each is encrypted with a key that exists only in memory, so it leaves nothing
// readable on the disk.
package tempfile

import (
	"crypto/rand"
	"os"

	"github.com/kvasirdb/kvasir/internal/sys/keystream"
)

// File is written from start to end, by one goroutine. Any goroutine may read what has been written.
type File struct {
	file   *os.File
	stream keystream.Stream
	writer *keystream.Writer
	size   int64
}

// Create is like os.CreateTemp. Close must be called.
func Create(dir, pattern string) (*File, error) {
	file, err := os.CreateTemp(dir, pattern)
	if err != nil {
		return nil, err
	}
	_ = os.Remove(file.Name()) // so that a crash leaves nothing, where open files can be removed
	var key [keystream.KeyBytes]byte
	rand.Read(key[:])
	stream := keystream.New(key)
	return &File{file: file, stream: stream, writer: stream.Writer(file)}, nil
}

// Write appends. After an error, the earlier bytes can still be read, but no more can be written.
func (f *File) Write(b []byte) (int, error) {
	n, err := f.writer.Write(b)
	f.size += int64(n)
	return n, err
}

// Size returns how many bytes have been written. It belongs to the goroutine that writes.
func (f *File) Size() int64 { return f.size }

// ReadAt implements io.ReaderAt.
func (f *File) ReadAt(b []byte, at int64) (int, error) {
	n, err := f.file.ReadAt(b, at)
	if n > 0 {
		f.stream.Decrypt(b[:n], at)
	}
	return n, err
}

// Close removes the file.
func (f *File) Close() error {
	err := f.file.Close()
	_ = os.Remove(f.file.Name())
	return err
}
