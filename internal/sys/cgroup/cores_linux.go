package cgroup

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// cores returns how many this process may run on now. runtime.NumCPU tells what held when it
// started.
func cores() int {
	var set unix.CPUSet
	if err := unix.SchedGetaffinity(0, &set); err != nil || set.Count() == 0 {
		return runtime.NumCPU()
	}
	return set.Count()
}
