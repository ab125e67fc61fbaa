// Package directio reads files past the page cache, with Linux's asynchronous I/O. It never writes, and leaves it to a usual read to
// find out what an error is.
//
// A usual read that misses the page cache occupies a thread until the disk answers, notifies the disk for itself alone, and makes the kernel
// evict other pages. Here the reads that wait at the same moment are submitted together, and their goroutines sleep as they do for the
// network. io_uring could do the same, but container runtimes forbid it by default.
package directio

const (
	// PageBytes is the alignment of what is read from the disk.
	PageBytes = 4 << 10
	// MaxBytes is the size of the largest read.
	MaxBytes = bufferBytes - PageBytes

	bufferBytes = 32 << 10
)
