package process

import (
	"os"
	"runtime"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// The Go runtime has a thread of its own, the monitor, that takes the processor from a goroutine whose system call
// blocks. While there are system calls it wakes every 20 µs, which was a third of the CPU time of a node that serves
// small requests. Linux wakes a thread later than asked, by its timer slack, and each thread begins with the slack of
// the one that made it. The monitor is made before the first line of a program runs. So the program raises its slack
// and runs itself again.

const (
	// monitorSlack is how much later the monitor may wake, and so how long a blocked call may keep a processor.
	monitorSlack = 5 * time.Millisecond
	// usualSlack is that of all other threads, whose timers have to be in time.
	usualSlack = 50 * time.Microsecond
	// earlyThreads is more than the program has for goroutines at its start.
	earlyThreads = 8
	// slackened is set in the environment of a program that was run again.
	slackened = "KVASIR_MONITOR_SLACK"
)

// calmMonitor lets the monitor wake seldom. It runs the program again, once. If the system refuses that, the process
// continues unchanged.
func calmMonitor() {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if os.Getenv(slackened) == "" {
		if setSlack(monitorSlack) == nil && os.Setenv(slackened, "1") == nil {
			if path, err := self(); err == nil {
				_ = syscall.Exec(path, os.Args, os.Environ()) // returns only if it fails
			}
		}
	}
	os.Unsetenv(slackened)
	_ = setSlack(usualSlack)
	// The runtime has made threads for goroutines by now, and makes the last one at the end of the first round.
	reachThreads(earlyThreads)
	reachThreads(earlyThreads / 2)
}

// reachThreads sets the usual slack of n threads that run goroutines, those that were used last first.
func reachThreads(n int) {
	var reached, done sync.WaitGroup
	reached.Add(n)
	for range n {
		done.Go(func() {
			runtime.LockOSThread() // so that each goroutine occupies one
			defer runtime.UnlockOSThread()
			_ = setSlack(usualSlack)
			reached.Done()
			reached.Wait()
		})
	}
	done.Wait()
}

// setSlack sets the timer slack of the calling thread.
func setSlack(d time.Duration) error {
	return unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(d.Nanoseconds()), 0, 0, 0)
}
