//go:build race

package clitest

import "runtime"

// The race detector has one context for all timers of a synctest bubble, and a timer that is due at once runs on the processor of
// the goroutine that sets it. If two processors do that together, the detector crashes (Go 1.26). In the network of Simulate, which
// takes no time, that happens within a minute. The detector judges by the order of events, so it finds races on one processor, too.
func init() { runtime.GOMAXPROCS(1) }
