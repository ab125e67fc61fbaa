package background

import "golang.org/x/sys/unix"

func yieldThread() { unix.Syscall(unix.SYS_SCHED_YIELD, 0, 0, 0) } // it cannot fail
