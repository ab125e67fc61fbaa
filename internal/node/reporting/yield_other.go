//go:build !linux

package reporting

import "runtime"

// yield lets other goroutines run first.
func yield() { runtime.Gosched() }
