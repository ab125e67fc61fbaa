//go:build unix

package port

import (
	"errors"
	"math"
	"runtime"
	"syscall"
	"time"
)

func openFileLimit() uint64 {
	var limit syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) != nil {
		return math.MaxUint64
	}
	return uint64(limit.Cur)
}

func setUserTimeout(fd uintptr, d time.Duration) error {
	if runtime.GOOS != "linux" {
		return errors.ErrUnsupported
	}
	const tcpUserTimeout = 18 // TCP_USER_TIMEOUT
	return syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, tcpUserTimeout, int(d.Milliseconds()))
}
