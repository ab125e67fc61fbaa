package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// resourceLimit gives each server a control group, which limits its memory or its CPU. A nil one limits nothing.
type resourceLimit struct {
	controller string
	// parent is the directory in which groups are made. files are written into each, in order: a name, and its text.
	parent string
	files  [][2]string
	groups map[string]bool
}

// newLimit takes the files for both versions of control groups.
func newLimit(controller string, v1, v2 [][2]string) (*resourceLimit, error) {
	own, err := os.ReadFile("/proc/self/cgroup")
	// In version 2, only the root group can have both processes and children with limits.
	l := &resourceLimit{controller: controller, parent: "/sys/fs/cgroup", files: v2, groups: map[string]bool{}}
	for line := range strings.Lines(string(own)) {
		if f := strings.SplitN(strings.TrimSpace(line), ":", 3); len(f) == 3 && strings.Contains(","+f[1]+",", ","+controller+",") {
			l.parent, l.files = filepath.Join(l.parent, controller, f[2]), v1
		}
	}
	return l, err
}

// newMemoryLimit limits the memory of each server, with its page cache.
func newMemoryLimit(bytes int64) (*resourceLimit, error) {
	text := fmt.Sprint(bytes)
	return newLimit("memory", [][2]string{{"memory.limit_in_bytes", text}}, [][2]string{{"memory.max", text}})
}

// newCPULimit lets each server run for some time in each period.
func newCPULimit(quota, period time.Duration) (*resourceLimit, error) {
	q, p := fmt.Sprint(quota.Microseconds()), fmt.Sprint(period.Microseconds())
	return newLimit("cpu", [][2]string{{"cpu.cfs_period_us", p}, {"cpu.cfs_quota_us", q}}, [][2]string{{"cpu.max", q + " " + p}})
}

// group makes the group of a server, and returns its directory.
func (l *resourceLimit) group(server string) (string, error) {
	group := filepath.Join(l.parent, fmt.Sprintf("kvasir-bench-%d-%s", os.Getpid(), server))
	err := os.MkdirAll(group, 0o755)
	if err == nil {
		l.groups[group] = true
	}
	for i := 0; i < len(l.files) && err == nil; i++ {
		err = os.WriteFile(filepath.Join(group, l.files[i][0]), []byte(l.files[i][1]), 0o644)
	}
	if err != nil {
		return "", fmt.Errorf("cannot limit the %s of %s, which needs root: %w", l.controller, server, err)
	}
	return group, nil
}

// wrap returns a command that runs another one in the group of a server.
func (l *resourceLimit) wrap(server string, command ...string) ([]string, error) {
	if l == nil {
		return command, nil
	}
	group, err := l.group(server)
	return append([]string{"sh", "-c", `echo $$ >"$0/cgroup.procs" && exec "$@"`, group}, command...), err
}

// confine puts a running process into a group of its own.
func (l *resourceLimit) confine(pid int) error { return l.confineWith(pid, pid) }

// confineWith puts a running process into the group of another one.
func (l *resourceLimit) confineWith(pid, other int) error {
	group, err := l.group(fmt.Sprint(other))
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(group, "cgroup.procs"), fmt.Append(nil, pid), 0o644)
}

// remove removes the groups. The children of a killed server may take a while to leave them.
func (l *resourceLimit) remove() (errs error) {
	for group := range l.groups {
		err := os.Remove(group)
		for i := 0; err != nil && i < 100; i++ {
			time.Sleep(100 * time.Millisecond)
			err = os.Remove(group)
		}
		errs = errors.Join(errs, err)
	}
	return errs
}
