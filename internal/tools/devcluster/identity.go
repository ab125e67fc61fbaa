package devcluster

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
)

// States of a process.
const (
	Running = "running"
	Paused  = "paused"
	Stopped = "stopped"
)

// errNotRunning is returned if the process that was started has ended, even if another one has its PID now.
var errNotRunning = errors.New("is not running")

// state returns the state of the process. A process that has ended and was not reaped yet is stopped.
func (p *process) state() string {
	if p.PID == 0 {
		return Stopped
	}
	st, err := readStat(p.PID)
	if err != nil || st.startTicks != p.StartTicks || st.ended() {
		return Stopped
	}
	// A process that is ending no longer has an executable, but still has its ports.
	if executable, err := executableOf(p.PID); err == nil && executable != p.Executable {
		return Stopped
	}
	if st.letter == 'T' {
		return Paused
	}
	return Running
}

// signal sends a signal to the process, and never to another one with the same PID: it opens a handle before it
// checks the identity, and on Linux a handle always refers to the same process.
func (p *process) signal(sig syscall.Signal) error {
	if p.PID == 0 {
		return errNotRunning
	}
	handle, err := os.FindProcess(p.PID)
	if err != nil {
		return errNotRunning
	}
	defer handle.Release()
	if p.state() == Stopped {
		return errNotRunning
	}
	err = handle.Signal(sig)
	if errors.Is(err, os.ErrProcessDone) {
		return errNotRunning
	}
	if err != nil {
		return fmt.Errorf("(process %d) cannot receive the signal %q: %w", p.PID, sig, err)
	}
	return nil
}

// stat is a part of /proc/PID/stat.
type stat struct {
	// letter is the state of the first thread.
	letter byte
	// threads is the number of threads, including the first one even if it has ended.
	threads int
	// startTicks is when the process started, in clock ticks since boot.
	startTicks uint64
}

// ended reports whether the process has ended. The other threads may run a moment longer than the first one, and
// keep the ports open.
func (s stat) ended() bool { return (s.letter == 'Z' || s.letter == 'X') && s.threads <= 1 }

const maxStatReads = 3

func readStat(pid int) (stat, error) {
	for try := 1; ; try++ {
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if err != nil {
			return stat{}, err
		}
		// A thread that calls exec takes over the PID of the first one. A read at that moment describes the dead first thread, which
		// no longer belongs to the process.
		st, err := parseStat(b)
		if err != nil || st.letter != 'X' && st.threads > 0 || try == maxStatReads {
			return st, err
		}
	}
}

// Fields of /proc/PID/stat, counted from the one after the name of the command. In proc(5) they are fields 3, 20
// and 22.
const (
	statState      = 0
	statThreads    = 17
	statStartTicks = 19
)

// parseStat parses /proc/PID/stat. The name of the command is in parentheses, and may itself contain spaces and
// parentheses.
func parseStat(b []byte) (stat, error) {
	end := bytes.LastIndexByte(b, ')')
	if end < 0 {
		return stat{}, errors.New("no command name in stat")
	}
	fields := strings.Fields(string(b[end+1:]))
	if len(fields) <= statStartTicks || len(fields[statState]) != 1 {
		return stat{}, errors.New("too few fields in stat")
	}
	threads, err := strconv.Atoi(fields[statThreads])
	if err != nil {
		return stat{}, fmt.Errorf("threads in stat: %w", err)
	}
	startTicks, err := strconv.ParseUint(fields[statStartTicks], 10, 64)
	if err != nil {
		return stat{}, fmt.Errorf("start time in stat: %w", err)
	}
	return stat{fields[statState][0], threads, startTicks}, nil
}

// executableOf returns the path of the program that a process runs. The kernel marks a program whose file was
// replaced since, but the path is the same.
func executableOf(pid int) (string, error) {
	path, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
	return strings.TrimSuffix(path, " (deleted)"), err
}
