package console_test

import (
	"bufio"
	"context"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
)

// rig is a cluster of real processes, started as people start it.
type rig struct {
	t        *testing.T
	bin, dir string
	env      []string
}

// start runs kvctl dev with some flags, and returns what it printed.
func start(t *testing.T, flags ...string) (*rig, string) {
	t.Helper()
	bin, err := programs.Today()
	if err != nil {
		t.Fatal(err)
	}
	home := t.TempDir()
	r := &rig{t: t, bin: bin, dir: filepath.Join(home, "cluster")}
	r.env = programs.Environ(t)
	t.Cleanup(func() {
		if c, err := devcluster.Open(r.dir, devcluster.Options{BinDir: bin}); err == nil {
			hurry, cancel := context.WithCancel(context.Background())
			cancel() // so the processes are killed
			_, _ = c.Stop(hurry)
		}
	})
	return r, r.kvctl(append([]string{"dev", "--detach", "--data", r.dir, "--port", strconv.Itoa(loopback.Middle(t))}, flags...)...)
}

func (r *rig) command(args ...string) *exec.Cmd {
	if args[0] != "dev" {
		args = append([]string{"--timeout", patience.String()}, args...)
	}
	cmd := exec.CommandContext(r.t.Context(), filepath.Join(r.bin, "kvctl"), args...)
	cmd.Env = r.env
	return cmd
}

func (r *rig) kvctl(args ...string) string {
	r.t.Helper()
	cmd := r.command(args...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		r.t.Fatalf("kvctl %s: %v: %s", strings.Join(args, " "), err, &stderr)
	}
	return strings.TrimSpace(string(out))
}

// background runs a command until the test ends, and returns its output.
func (r *rig) background(args ...string) *bufio.Reader {
	r.t.Helper()
	cmd := r.command(args...)
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { _ = cmd.Wait() })
	return bufio.NewReader(out)
}

// console runs kvctl console, and returns its address.
func (r *rig) console(flags ...string) string {
	r.t.Helper()
	line, err := r.background(append([]string{"console"}, flags...)...).ReadString('\n')
	if err != nil {
		r.t.Fatalf("kvctl console has printed no address: %v", err)
	}
	return strings.TrimSpace(line)
}

func (r *rig) process(name string) devcluster.Status {
	r.t.Helper()
	c, err := devcluster.Open(r.dir, devcluster.Options{BinDir: r.bin})
	if err != nil {
		r.t.Fatal(err)
	}
	all, err := c.Status()
	if err != nil {
		r.t.Fatal(err)
	}
	return all[slices.IndexFunc(all, func(s devcluster.Status) bool { return s.Name == name })]
}

// pages returns the address of a process's console.
func (r *rig) pages(name string) string {
	if p := r.process(name); p.Secure {
		return "https://" + p.AdminAddr + "/"
	}
	return "http://" + r.process(name).AdminAddr + "/"
}
