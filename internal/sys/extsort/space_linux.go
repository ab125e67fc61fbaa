package extsort

import "golang.org/x/sys/unix"

// diskSpace returns how many bytes a directory has free, and 0 if it is in memory.
func diskSpace(dir string) int64 {
	var fs unix.Statfs_t
	if unix.Statfs(dir, &fs) != nil || fs.Type == unix.TMPFS_MAGIC {
		return 0
	}
	return int64(fs.Bavail * uint64(fs.Bsize))
}
