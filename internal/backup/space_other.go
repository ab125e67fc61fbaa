//go:build !linux

package backup

// hasDiskSpace does not find out here. A restore that lacks space fails, and continues with another directory.
func hasDiskSpace(string, int64) bool { return true }
