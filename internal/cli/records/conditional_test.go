package records_test

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

func TestConditions(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testConditions)
}

func testConditions(t *testing.T, f *clitest.Cluster) {
	f.Run("namespace", "create", "accounts", "--conditional").Want(t, 0, "conditional  ", "yes", "linearizable")
	f.Run("namespace", "ls").Want(t, 0, "linearizable")
	f.Run("put", "name/zoe", "1", "-n", "accounts", "--if-absent").Want(t, 0, "2 of 3 replicas acknowledged")
	f.Run("put", "name/zoe", "2", "-n", "accounts", "--if-absent").Want(t, 5, "put refused")
	failed := clitest.Decode(t, f.Run("put", "name/zoe", "2", "-n", "accounts", "--if-absent", "-o", "json").Want(t, 5).Stderr)
	details := failed["details"].(map[string]any)
	if details["reason"] != "CONDITION_FAILED" || details["value"] != "1" {
		t.Errorf("details %v", details)
	}
	version := details["version"].(string)
	f.Run("put", "name/zoe", "2", "-n", "accounts", "--if-version", version).Want(t, 0)
	f.Run("put", "name/zoe", "3", "-n", "accounts", "--if-version", version).Want(t, 5)
	f.Run("del", "name/zoe", "-n", "accounts", "--if-present").Want(t, 0)
	f.Run("del", "name/zoe", "-n", "accounts", "--if-present").Want(t, 5)
	for _, c := range []struct{ args, want string }{
		{"put k v --if-version yesterday", "milliseconds.counter@incarnation"},
		{"put k v --if-absent --if-present", "if-absent"},
		{"del a b --if-present", "give one KEY"},
		{"ttl k --if-present", "--if-present needs a new TTL"},
		{"incr k many", "whole number"},
	} {
		f.Run(strings.Fields(c.args)...).Want(t, 2, c.want)
	}
}

func TestConditionsOnValues(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testConditionsOnValues)
}

func testConditionsOnValues(t *testing.T, f *clitest.Cluster) {
	f.Run("namespace", "create", "bank", "--conditional").Want(t, 0)
	for _, c := range []struct {
		args string
		code int
		says string
	}{
		{"incr zoe 40 --if-at-least -1 --if-at-most 0", 0, "40"},
		{"incr zoe --if-at-least 30 -- -30", 0, "10"},
		{"incr zoe --if-at-least 30 -- -30", 5, "refused"},
		{"put zoe 0 --if-at-most 9", 5, "refused"},
		{"ttl zoe 1h --if-equals 010", 5, "refused"},
		{"del zoe --if-equals=", 5, "refused"},
		{"append zoe x --if-equals 10", 0, "3"},
		{"put zoe 0 --if-at-least 0", 1, "number"},
		{"put zoe --value= --if-equals 10x", 0, "version"},
		{"del zoe --if-equals=", 0, "version"},
		{"put zoe 0 --if-at-least 2 --if-at-most 1", 2, "exchange the bounds"},
		{"put zoe 0 --if-at-least 1.5", 2, "whole number"},
		{"put zoe 0 --if-equals 1 --if-at-most 1", 2, "if-equals"},
		{"put zoe 0 --if-absent --if-at-least 1", 2, "if-absent"},
		{"del a b --if-at-most 0", 2, "give one KEY"},
		{"ttl zoe --if-equals 1", 2, "--if-equals needs a new TTL"},
	} {
		f.Run(append([]string{strings.Fields(c.args)[0], "-n", "bank"}, strings.Fields(c.args)[1:]...)...).Want(t, c.code, c.says)
	}
	run := func(lines string) clitest.Ran {
		return f.RunWith(func(a *cli.App) { a.Stdin = strings.NewReader(lines) }, "transaction", "-n", "bank")
	}
	run("put state '-is open'\nput empty ''").Want(t, 0)
	const pay = "check state --if-equals '-is open'\ncheck empty --if-equals ''\nincr zoe --if-at-least -20 -30 --if-at-most=0\nincr bob 30"
	run(pay).Want(t, 0, "incr zoe: -30")
	run(pay).Want(t, 5, `line 3: key "zoe"`)
	run("check state --if-equals open\nincr bob").Want(t, 5, `line 1: key "state"`)
	run("incr bob --if-at-least 2 --if-at-most 1").Want(t, 2, "exchange the bounds")
	f.Run("get", "bob", "-n", "bank").Want(t, 0, "30")
}

func TestIncrAndAppend(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testIncrAndAppend)
}

func testIncrAndAppend(t *testing.T, f *clitest.Cluster) {
	f.Run("namespace", "create", "counters", "--conditional").Want(t, 0)
	f.Run("incr", "visits", "-n", "counters").Want(t, 0)
	if r := f.Run("incr", "visits", "-n", "counters", "--", "-5").Want(t, 0); r.Stdout != "-4\n" {
		t.Errorf("1 less 5 is %q", r.Stdout)
	}
	if doc := clitest.Decode(t, f.Run("incr", "visits", "10", "-n", "counters", "-o", "json").Want(t, 0).Stdout); doc["value"] != 6.0 || doc["receipt"] == nil {
		t.Errorf("document %v", doc)
	}
	f.Run("append", "log", "ab", "-n", "counters").Want(t, 0)
	if r := f.Run("append", "log", "cd", "-n", "counters").Want(t, 0); r.Stdout != "4\n" {
		t.Errorf("the length is %q", r.Stdout)
	}
	f.Run("incr", "visits").Want(t, 1, "not conditional")
	for _, args := range []string{"incr k", "append k v", "put k v --if-absent"} {
		f.Run(append(strings.Fields(args), "-n", "nowhere")...).Want(t, 3, "kvctl namespace create nowhere --redis")
	}
}

// A command runs while its lock is held, with the token and its own exit code.
func TestLock(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testLock)
}

func testLock(t *testing.T, f *clitest.Cluster) {
	f.Run("namespace", "create", "accounts", "--conditional").Want(t, 0)
	r := f.Run("lock", "report", "-n", "accounts", "--", "sh", "-c", "echo $KVASIR_LOCK_TOKEN; exit 7").Want(t, 7)
	if n, err := strconv.ParseUint(strings.TrimSpace(r.Stdout), 10, 64); err != nil || n == 0 {
		t.Errorf("the token is %q, %v", r.Stdout, err)
	}
	if left := f.Values("accounts"); len(left) != 0 {
		t.Errorf("the lock is still held: %q", left)
	}
	onTerminal := func(a *cli.App) { a.Terminal, a.ErrTerminal = true, true }
	f.RunWith(onTerminal, "lock", "report", "-n", "accounts", "--", "sh", "-c", `printf '\033[1m'; printf '\033[2m' >&2`).Want(t, 0, "\x1b[1m", "\x1b[2m")
	f.Run("put", "report", "somebody", "-n", "accounts", "--ttl", "1h").Want(t, 0)
	f.Run("lock", "report", "-n", "accounts", "--wait", "0s", "--", "true").Want(t, terminal.ExitConflict, "held by \"somebody\" until")
	f.Run("lock", "report", "-n", "accounts", "--wait", "100ms", "--", "true").Want(t, terminal.ExitConflict, "waiting: the lock \"report\" is held", "while somebody else held the lock")
	f.Run("lock", "report", "--", "true").Want(t, terminal.ExitError, "not conditional")
	f.Run("lock", "report").Want(t, terminal.ExitUsage, "COMMAND is missing")
	f.Run("put", "kept", "somebody", "-n", "accounts").Want(t, 0)
	f.Run("lock", "kept", "-n", "accounts", "--wait", "0s", "--", "true").Want(t, terminal.ExitConflict, "held by \"somebody\" and does not end by itself")
	f.Run("lock", "other", "-n", "accounts", "--", "/no/such/program").Want(t, terminal.ExitError, "cannot run the command")
}

// A lock that has ended between its last renewal and the end of the command was lost, too.
func TestLockEndsBeforeItsRelease(t *testing.T) {
	t.Parallel()
	f := clitest.InRealTime(t, sim.Config{Nodes: 1})
	f.Run("namespace", "create", "accounts", "--conditional").Want(t, 0)
	pipe := filepath.Join(t.TempDir(), "pipe")
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	go func() {
		if running, err := os.OpenFile(pipe, os.O_WRONLY, 0); err == nil { // it returns once the command runs, which ends with Close
			f.Run("del", "report", "-n", "accounts")
			running.Close()
		}
	}()
	f.Run("lock", "report", "-n", "accounts", "--ttl", "1h", "--", "cat", pipe).Want(t, terminal.ExitConflict, `the lock "report" ended before it was released`)
}

// Values of flags that would be dropped are refused.
func TestFlagsAreNotIgnored(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testFlagsAreNotIgnored)
}

func testFlagsAreNotIgnored(t *testing.T, f *clitest.Cluster) {
	f.Run("namespace", "create", "accounts", "--conditional").Want(t, 0)
	for command, says := range map[string]string{
		"put k v -n accounts --if-version 0.0@0": "--if-absent", "del k -n accounts --if-version 0.0@0": "--if-absent", "get k --replica=": "--replica is empty",
		"del --prefix a --prefix b --yes": "given twice", "scan --prefix a --prefix b": "given twice", "export --prefix a --prefix b": "given twice",
		"scan --start a --start b": "given twice", "scan -n nowhere -n accounts": "given twice",
	} {
		f.Run(strings.Fields(command)...).Want(t, terminal.ExitUsage, says)
	}
	f.Run("scan", "--prefix", "a", "--prefix", "a", "-n", "accounts").Want(t, 0)
}

// If a lock can no longer be renewed, the command is ended and the exit code says so, whatever the reason is.
func TestLostLock(t *testing.T) {
	t.Parallel()
	f := clitest.InRealTime(t, sim.Config{Nodes: 1})
	f.Run("namespace", "create", "accounts", "--conditional").Want(t, 0)
	began := filepath.Join(t.TempDir(), "began")
	go func() {
		for _, err := os.Stat(began); err != nil && t.Context().Err() == nil; _, err = os.Stat(began) {
			time.Sleep(time.Millisecond)
		}
		f.Run("del", "report", "-n", "accounts")
	}()
	f.Run("lock", "report", "-n", "accounts", "--ttl", "1s", "--", "sh", "-c", "touch "+began+"; exec sleep 60").Want(t, terminal.ExitConflict, "the lock was lost, so the command was ended")
}
