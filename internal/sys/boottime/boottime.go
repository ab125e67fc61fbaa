// Package boottime reads a clock that is never set and that continues while the machine is
// suspended. Leases are measured with it: on Linux, the clock of Go's time package stands still
// during a suspension, and a lease would seem to last longer.
package boottime

import "time"

// Now returns the time since some moment before the process began. Only the difference between
// two readings of one process has a meaning.
func Now() time.Duration { return now() }
