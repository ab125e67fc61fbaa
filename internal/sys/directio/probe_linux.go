package directio

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// self leads to the running program even after an upgrade has replaced its file.
	self          = "/proc/self/exe"
	probeArgument = "probe-direct-reads"
	// probeTimeout ends a child of which an older filter has killed only one thread.
	probeTimeout = 10 * time.Second
)

// Probe returns an error if the system calls of this package could end the process. A seccomp filter may kill instead of returning an
// error, as systemd's does by default, and a process cannot read its own filter. So a child process, which inherits it, tries the calls.
// REQUIRES: the program's main function begins with ServeProbe.
func Probe() error {
	if status, err := os.ReadFile("/proc/self/status"); err == nil && !bytes.Contains(status, []byte("\nSeccomp:\t2")) {
		return nil
	}
	// Package os/exec would call pidfd_open, which is too new for some filters as well.
	pid, err := syscall.ForkExec(self, []string{os.Args[0], probeArgument}, nil)
	if err != nil {
		return fmt.Errorf("start a process that tries the system calls: %w", err)
	}
	defer time.AfterFunc(probeTimeout, func() { _ = unix.Kill(pid, unix.SIGKILL) }).Stop()
	var status unix.WaitStatus
	for err = unix.EINTR; err == unix.EINTR; {
		_, err = unix.Wait4(pid, &status, 0, nil)
	}
	if err != nil {
		return fmt.Errorf("wait for the process that tries the system calls: %w", err)
	}
	if status.ExitStatus() != 0 {
		return errors.New("a filter of system calls forbids them: under systemd, add SystemCallFilter=@aio cachestat to the unit")
	}
	return nil
}

// ServeProbe returns at once, unless this process is the child of Probe. That one makes each system call and exits. It ignores their
// errors, which the parent can survive and report itself.
func ServeProbe() {
	if len(os.Args) != 2 || os.Args[1] != probeArgument {
		return
	}
	_ = unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0) // a core dump would look like a crash of the parent
	_, _ = Cached(0, 0, 1)
	_ = Enable(0)
	if r, err := NewReader(); err == nil {
		_ = r.Close()
	}
	os.Exit(0)
}
