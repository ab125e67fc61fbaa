//go:build !linux

package cgroup

import "runtime"

// cores returns how many this process may run on.
func cores() int { return runtime.NumCPU() }
