package devcluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// child is a process that this process started, and has to reap.
type child struct {
	process process
	done    chan struct{}
	// err says how it ended, and is nil after exit code 0. It may be read after done is closed.
	err error
}

// Start starts the named processes that are stopped, or all without names, orchestrators first. It returns the names of
// those it started, also with an error, and does not wait until they are ready. Nodes that the cluster has removed only
// start if they are named. If an executable is missing, a port is used or a process is paused, nothing is started.
func (c *Cluster) Start(ctx context.Context, names ...string) (started []string, err error) {
	st, picked, unlock, err := c.locked(ctx, names...)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if len(names) == 0 {
		picked = slices.DeleteFunc(picked, (*process).gone)
	}
	toStart, err := c.stopped(picked)
	if err != nil {
		return nil, err
	}
	members := make([]member, len(toStart))
	for i, p := range toStart {
		members[i] = p.member
	}
	if err := checkBinaries(c.opts.BinDir, members); err != nil {
		return nil, err
	}
	if err := checkPorts(members); err != nil {
		return nil, err
	}
	if err := st.writeNetwork(c.dir); err != nil {
		return nil, err
	}
	binDir, err := filepath.Abs(c.opts.BinDir)
	if err != nil {
		return nil, err
	}
	for _, p := range toStart {
		if err := ctx.Err(); err != nil {
			return started, err
		}
		if err := st.writeConfig(c.dir, binDir, p.member, c.opts.Insecure); err != nil {
			return started, err
		}
		if err := c.spawn(p, filepath.Join(binDir, p.binary())); err != nil {
			return started, err
		}
		started = append(started, p.Name)
		// Saved after each one, because a process that is not in the file cannot be stopped.
		if err := st.save(c.dir); err != nil {
			return started, err
		}
	}
	return started, nil
}

// Recover makes orchestrators start from a file of kvctl recover from now on.
func (c *Cluster) Recover(file string) (err error) {
	if c.recovery, err = filepath.Abs(file); err != nil {
		return err
	}
	_, err = os.Stat(c.recovery)
	return err
}

// stopped returns the processes that are stopped, or an error if one is paused.
func (c *Cluster) stopped(picked []*process) ([]*process, error) {
	var out []*process
	var errs []error
	for _, p := range picked {
		switch p.state() {
		case Stopped:
			out = append(out, p)
		case Paused:
			errs = append(errs, fmt.Errorf("%s is paused: continue it with `kvctl dev resume %s`", p.Name, p.Name))
		default:
			c.noticef("%s is already running (process %d)", p.Name, p.PID)
		}
	}
	return out, errors.Join(errs...)
}

// spawn starts a process and records it in p. The process has a session of its own. So Ctrl-C in a terminal does
// not reach it, because processes have to stop in order, and it can run longer than this process.
func (c *Cluster) spawn(p *process, binary string) error {
	log, offset, err := openLog(logPath(c.dir, p.Name))
	if err != nil {
		return err
	}
	defer log.Close()
	args := []string{"--config", configPath(c.dir, p.Name)}
	switch {
	case p.Role != RoleOrchestrator:
		args = append(args, c.opts.NodeArgs...)
	case c.recovery != "":
		args = append(args, "--recover", c.recovery)
	}
	cmd := exec.Command(binary, args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = c.dir, log, log
	cmd.Env = append(childEnviron(c.opts.Environ), c.Settings().networkEnviron(c.dir, p.member)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("cannot start %s: %w", p.Name, err)
	}
	// It remains in /proc until it is reaped below, even if it has ended.
	st, err := readStat(cmd.Process.Pid)
	if err != nil {
		return errors.Join(fmt.Errorf("%s cannot be distinguished from other processes, which needs Linux with /proc: %w", p.Name, err), cmd.Process.Kill(), ignoreExit(cmd.Wait()))
	}
	executable, err := executableOf(cmd.Process.Pid)
	if err != nil {
		executable = binary // it has already ended, so this does not matter
	}
	p.PID, p.StartTicks, p.Executable, p.LogOffset, p.Stopping = cmd.Process.Pid, st.startTicks, executable, offset, false
	p.Removed = false // it will say so itself, if it still is
	ch := &child{process: *p, done: make(chan struct{})}
	c.mu.Lock()
	c.mu.children[p.PID] = ch
	c.mu.Unlock()
	go func() {
		ch.err = cmd.Wait()
		close(ch.done)
		select {
		case c.exited <- struct{}{}:
		default: // Watch has not taken the last token yet
		}
	}()
	return nil
}

// ignoreExit drops an error that only says how a process ended.
func ignoreExit(err error) error {
	if exit := (*exec.ExitError)(nil); errors.As(err, &exit) {
		return nil
	}
	return err
}

// reapTimeout bounds the wait for a child that has ended.
const reapTimeout = time.Second

// howEnded says how a process ended, as far as that is known. It waits until a child of this process has been reaped.
func (c *Cluster) howEnded(pid int) string {
	c.mu.Lock()
	ch := c.mu.children[pid]
	c.mu.Unlock()
	if ch == nil {
		return "it is not running"
	}
	select {
	case <-ch.done:
	case <-time.After(reapTimeout):
		return "its PID now belongs to another process"
	}
	if ch.err == nil {
		return "exit status 0"
	}
	return ch.err.Error()
}

// childEnviron returns the environment of a process, without settings: these would override the file of each
// process, so that all would have the same name, for example.
func childEnviron(environ []string) []string {
	return slices.DeleteFunc(slices.Clone(environ), func(v string) bool {
		return strings.HasPrefix(v, "KVNODE_") || strings.HasPrefix(v, "KVORCH_")
	})
}

// maxLogBytes is the size from which on a log is renamed at the next start. One earlier log is kept.
const maxLogBytes = 32 << 20

// openLog opens a log to append to it, and returns its length.
func openLog(path string) (f *os.File, offset int64, err error) {
	info, err := os.Stat(path)
	if err == nil && info.Size() > maxLogBytes {
		err = os.Rename(path, path+".old")
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, 0, fmt.Errorf("cannot open the log: %w", err)
	}
	f, err = os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return nil, 0, fmt.Errorf("cannot open the log: %w", err)
	}
	offset, err = f.Seek(0, io.SeekEnd)
	if err != nil {
		return nil, 0, errors.Join(fmt.Errorf("cannot open the log: %w", err), f.Close())
	}
	return f, offset, nil
}

// The end of a log that is shown when a process has failed.
const (
	tailLines = 15
	tailBytes = 8 << 10
)

// tail returns the last lines that a process wrote since it started.
func tail(path string, offset int64) []string {
	f, err := os.Open(path)
	if err != nil {
		return []string{fmt.Sprintf("(%v)", err)}
	}
	defer f.Close()
	cut := false
	if end, err := f.Seek(0, io.SeekEnd); err == nil && end-offset > tailBytes {
		offset, cut = end-tailBytes, true
	}
	b, err := io.ReadAll(io.NewSectionReader(f, offset, tailBytes))
	if err != nil {
		return []string{fmt.Sprintf("(%v)", err)}
	}
	if len(b) == 0 {
		return []string{"(it wrote nothing)"}
	}
	lines := strings.Split(strings.TrimRight(string(b), "\n"), "\n")
	if cut && len(lines) > 1 {
		lines = lines[1:] // the first one is probably incomplete
	}
	return lines[max(0, len(lines)-tailLines):]
}
