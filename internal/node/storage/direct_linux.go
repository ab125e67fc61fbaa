package storage

import (
	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"
)

// useDirectIO makes reads of a file bypass the page cache, and reports whether its file system can do that.
func useDirectIO(f vfs.File) bool {
	_, err := unix.FcntlInt(f.Fd(), unix.F_SETFL, unix.O_DIRECT)
	return err == nil
}
