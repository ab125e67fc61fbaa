package wan

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// timer sleeps for less than a millisecond, too. An idle process of Go rounds its timers up to that, which would double the delay between
// zones.
type timer struct {
	fd int
	// file is nil if the kernel has refused a timer.
	file *os.File
}

func newTimer() timer {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return timer{}
	}
	return timer{fd, os.NewFile(uintptr(fd), "timer")}
}

func (t timer) sleep(d time.Duration) {
	if d <= 0 || t.file == nil || unix.TimerfdSettime(t.fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(d.Nanoseconds())}, nil) != nil {
		time.Sleep(d)
		return
	}
	var expirations [8]byte
	_, _ = t.file.Read(expirations[:]) // it fails only once the file is closed
}

func (t timer) close() {
	if t.file != nil {
		t.file.Close()
	}
}
