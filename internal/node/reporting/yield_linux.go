package reporting

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// yield lets other threads and goroutines that wait for this core run first. Otherwise the thread of a long
// computation keeps the core for some milliseconds.
func yield() {
	unix.Syscall(unix.SYS_SCHED_YIELD, 0, 0, 0)
	runtime.Gosched()
}
