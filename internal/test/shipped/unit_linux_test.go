package shipped

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

// sandboxEnv makes the test program a stand-in for systemd, which does not run on every machine that tests.
const sandboxEnv = "KVASIR_SANDBOX"

func TestMain(m *testing.M) {
	if text := os.Getenv(sandboxEnv); text != "" {
		var s sandbox
		err := json.Unmarshal([]byte(text), &s)
		if err == nil {
			err = s.exec(os.Args[1:])
		}
		fmt.Fprintln(os.Stderr, "sandbox:", err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// sandbox has the limits of a unit that depend on what a program does at run time.
type sandbox struct {
	Filter   []unix.SockFilter
	Cgroup   string
	Writable []string
}

// exec replaces this process by a command within the sandbox.
// REQUIRES: the process has a mount namespace of its own.
func (s sandbox) exec(command []string) error {
	runtime.LockOSThread() // a filter belongs to a thread
	err := os.WriteFile(filepath.Join(s.Cgroup, "cgroup.procs"), []byte("0"), 0)
	for _, dir := range s.Writable {
		err = errors.Join(err, unix.Mount(dir, dir, "", unix.MS_BIND, ""))
	}
	filter := unix.SockFprog{Len: uint16(len(s.Filter)), Filter: &s.Filter[0]}
	err = errors.Join(err, unix.Mount("", "/", "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_RDONLY, ""),
		syscall.Setgroups(nil), syscall.Setgid(user), syscall.Setuid(user), unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0),
		unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0))
	if err != nil {
		return err
	}
	if _, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&filter))); errno != 0 {
		return errno
	}
	return syscall.Exec(command[0], command, nil)
}

// underUnit returns a launcher that applies the filter of a unit to the programs of a directory.
func underUnit(t *testing.T, bin, unit string) launcher {
	filter := filterOf(t, unit)
	return func(t *testing.T, p *process) (*exec.Cmd, func()) {
		must(t, os.Chown(p.dir, user, user))
		s, err := json.Marshal(sandbox{filter, memoryCgroup(t), []string{p.dir, p.backups}})
		must(t, err)
		cmd := exec.Command(os.Args[0], filepath.Join(bin, p.program), "--config", p.dir+".yaml")
		cmd.Env, cmd.SysProcAttr = []string{sandboxEnv + "=" + string(s)}, &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
		return cmd, func() { _ = cmd.Process.Kill() }
	}
}

// filterOf returns the seccomp filter of a unit. systemd says what its groups contain, and its library which number a call has.
func filterOf(t *testing.T, unit string) []unix.SockFilter {
	allowed, otherwise := map[string]bool{}, uint32(unix.SECCOMP_RET_KILL_PROCESS)
	var set func(names string, allow bool)
	set = func(names string, allow bool) {
		for name := range strings.FieldsSeq(names) {
			if name[0] != '@' {
				allowed[name] = allow
				continue
			}
			for line := range strings.Lines(output(t, "systemd-analyze", "syscall-filter", name)) {
				if line[0] == ' ' && !strings.Contains(line, "#") {
					set(line, allow)
				}
			}
		}
	}
	for line := range strings.SplitSeq(unit, "\n") {
		if names, ok := strings.CutPrefix(line, "SystemCallFilter="); ok {
			names, deny := strings.CutPrefix(names, "~")
			set(names, !deny)
		} else if line == "SystemCallErrorNumber=EPERM" {
			otherwise = unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)
		}
	}
	filter := []unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}} // loads the number of the call
	for name, allow := range allowed {
		if n, _ := strconv.Atoi(strings.TrimSpace(output(t, "scmp_sys_resolver", name))); allow && n >= 0 {
			filter = append(filter, unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ, K: uint32(n), Jf: 1}, unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW})
		}
	}
	return append(filter, unix.SockFilter{Code: unix.BPF_RET, K: otherwise})
}

// memoryCgroup returns a new cgroup with a limit of memoryBytes.
func memoryCgroup(t *testing.T) string {
	parent, limit := "/sys/fs/cgroup", "memory.max"
	for line := range strings.SplitSeq(read(t, "/proc/self/cgroup"), "\n") {
		if _, own, version1 := strings.Cut(line, ":memory:"); version1 {
			parent, limit = filepath.Join(parent, "memory", own), "memory.limit_in_bytes"
		}
	}
	group, err := os.MkdirTemp(parent, "kvasir-test-")
	must(t, err)
	t.Cleanup(func() { must(t, os.Remove(group)) })
	must(t, os.Chmod(group, 0o755)) // the process reads its limit
	must(t, os.WriteFile(filepath.Join(group, limit), fmt.Append(nil, memoryBytes), 0))
	return group
}
