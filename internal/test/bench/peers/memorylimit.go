package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// memoryLimit gives each server a control group, which limits its memory with its page cache. A nil one limits nothing.
type memoryLimit struct {
	bytes int64
	// parent is the directory in which groups are made, and file the name of their limit.
	parent, file string
	groups       map[string]bool
}

func newMemoryLimit(bytes int64) (*memoryLimit, error) {
	own, err := os.ReadFile("/proc/self/cgroup")
	// In version 2, only the root group can have both processes and children with limits.
	l := &memoryLimit{bytes: bytes, parent: "/sys/fs/cgroup", file: "memory.max", groups: map[string]bool{}}
	for line := range strings.Lines(string(own)) {
		if _, group, ok := strings.Cut(strings.TrimSpace(line), ":memory:"); ok {
			l.parent, l.file = filepath.Join(l.parent, "memory", group), "memory.limit_in_bytes"
		}
	}
	return l, err
}

// wrap returns a command that runs another one in the group of a server.
func (l *memoryLimit) wrap(server string, command ...string) ([]string, error) {
	if l == nil {
		return command, nil
	}
	group := filepath.Join(l.parent, fmt.Sprintf("kvasir-bench-%d-%s", os.Getpid(), server))
	err := os.MkdirAll(group, 0o755)
	if err == nil {
		l.groups[group] = true
		err = os.WriteFile(filepath.Join(group, l.file), fmt.Append(nil, l.bytes), 0o644)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot limit the memory of %s, which needs root: %w", server, err)
	}
	return append([]string{"sh", "-c", `echo $$ >"$0/cgroup.procs" && exec "$@"`, group}, command...), nil
}

// remove removes the groups. The children of a killed server may take a while to leave them.
func (l *memoryLimit) remove() (errs error) {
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
