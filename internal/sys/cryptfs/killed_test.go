package cryptfs

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
)

// The environment of the process that rotates.
const (
	envKeys = "KVASIR_ROTATION_KEYS" // the new master key, and the old one
	envPlan = "KVASIR_ROTATION_PLAN" // the write from which the disk is full, and the one before which the process is killed
)

// never is a write that no rotation reaches.
const never = 1000

// The process has a real database in a real directory. On a full disk, it is killed at each of the steps that still follow.
func TestAProcessIsKilledAtEachStepOfARotation(t *testing.T) {
	if os.Getenv(envPlan) != "" {
		rotateUntilKilled(t)
		return
	}
	steps := 0
	for killRotation(t, never, steps) {
		steps++
	}
	if steps < 2*len(keyFiles) {
		t.Fatalf("a rotation has only %d steps", steps)
	}
	for fullFrom := range steps {
		killedAt := fullFrom + 1
		for killRotation(t, fullFrom, killedAt) {
			killedAt++
		}
	}
}

// killRotation runs a rotation and checks what it leaves. It reports whether the process was killed before it had finished.
func killRotation(t *testing.T, fullFrom, killedAt int) (early bool) {
	home := t.TempDir()
	program, err := os.Executable()
	must(t, err)
	cmd := exec.CommandContext(t.Context(), program, "-test.run=^"+t.Name()+"$")
	cmd.Dir = home
	cmd.Env = append(os.Environ(), envKeys+"="+newKey.Text()+"\n"+oldKey.Text(), fmt.Sprint(envPlan, "=", fullFrom, " ", killedAt))
	said, err := cmd.CombinedOutput()
	if err == nil || !strings.Contains(err.Error(), "killed") {
		t.Fatalf("full from %d, killed at %d: %v: %s", fullFrom, killedAt, err, said)
	}

	path := filepath.Join(home, dir)
	keyring, err := Open(vfs.Default, path, masterkey.Keys{newKey, oldKey})
	must(t, err)
	if strings.Contains(string(said), "rotated") && keyring.Master() != newKey.ID() {
		t.Errorf("full from %d, killed at %d: a rotation has succeeded, but the directory needs the old key", fullFrom, killedAt)
	}
	must(t, keyring.Rotate(newKey))
	keyring, err = Open(vfs.Default, path, masterkey.Keys{newKey})
	must(t, err)
	db, err := pebble.Open(path, &pebble.Options{FS: keyring.Wrap(vfs.Default), Logger: silentLogger{}})
	must(t, err)
	defer db.Close()
	for _, key := range strings.Fields(string(said)) {
		value, closer, err := db.Get([]byte(key))
		if err != nil || string(value) != secret {
			t.Fatalf("full from %d, killed at %d: the record %q is %q: %v", fullFrom, killedAt, key, value, err)
		}
		must(t, closer.Close())
	}
	return !strings.Contains(string(said), "finished")
}

// rotateUntilKilled prints the key of each record that it has stored.
func rotateUntilKilled(t *testing.T) {
	masters, err := masterkey.Parse(os.Getenv(envKeys))
	must(t, err)
	var fullFrom, killedAt int
	_, err = fmt.Sscan(os.Getenv(envPlan), &fullFrom, &killedAt)
	must(t, err)
	kill := func() { must(t, syscall.Kill(os.Getpid(), syscall.SIGKILL)) }

	rotating, writes := false, 0
	disk := errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if !rotating || op.Kind.ReadOrWrite() == errorfs.OpIsRead {
			return nil
		}
		if writes == killedAt {
			kill()
		}
		writes++
		if writes > fullFrom && op.Kind != errorfs.OpFileClose {
			return syscall.ENOSPC
		}
		return nil
	}))
	must(t, disk.MkdirAll(dir, 0o755))
	keyring := open(t, disk, masters[1])
	db, err := pebble.Open(dir, &pebble.Options{FS: keyring.Wrap(vfs.Default), Logger: silentLogger{}})
	must(t, err)
	store := func(key string) {
		must(t, db.Set([]byte(key), []byte(secret), pebble.Sync))
		fmt.Println(key)
	}
	store("flushed")
	must(t, db.Flush())
	store("logged")

	rotating = true
	if err := keyring.Rotate(masters[0]); !errors.Is(err, syscall.ENOSPC) {
		must(t, err)
		store("rotated")
	}
	must(t, db.Flush())
	store("finished")
	kill()
}

type silentLogger struct{ pebble.Logger }

func (silentLogger) Infof(string, ...any) {}
