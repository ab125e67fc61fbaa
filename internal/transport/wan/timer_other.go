//go:build !linux

package wan

import "time"

// timer may sleep up to a millisecond too long.
type timer struct{}

func newTimer() timer               { return timer{} }
func (timer) sleep(d time.Duration) { time.Sleep(d) }
func (timer) close()                {}
