package backup

import "golang.org/x/sys/unix"

// hasDiskSpace reports whether a directory has some bytes free, and is not in memory.
func hasDiskSpace(dir string, bytes int64) bool {
	var fs unix.Statfs_t
	return unix.Statfs(dir, &fs) == nil && fs.Type != unix.TMPFS_MAGIC && fs.Bavail*uint64(fs.Bsize) >= uint64(bytes)
}
