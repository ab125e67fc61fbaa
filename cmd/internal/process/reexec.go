package process

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

const (
	// checkTimeout bounds the check whether the program could start again.
	checkTimeout = 30 * time.Second
	// answerFirst is how long a restart waits, so that the answer to its request is sent before.
	answerFirst = 50 * time.Millisecond
)

// errReexec is the cause of a context that ends for a restart.
var errReexec = errors.New("restarting")

// self returns the path with which to run this program again. It is the path with which the program was started,
// if that still leads to it, because a link may lead to a newer version later. It has to be called at the start,
// before the file is replaced.
func self() (string, error) {
	running, err := os.Executable()
	if err != nil {
		return "", fmt.Errorf("cannot find this program: %w", err)
	}
	called, err := exec.LookPath(os.Args[0])
	if err != nil {
		return running, nil
	}
	if called, err = filepath.Abs(called); err != nil {
		return running, nil
	}
	a, errA := os.Stat(called)
	b, errB := os.Stat(running)
	if errA != nil || errB != nil || !os.SameFile(a, b) {
		return running, nil
	}
	return called, nil
}

// checkReexec lets the program that is on disk now check the settings that are on disk now. If it refuses them, the
// process must continue instead of ending.
func checkReexec(ctx context.Context, path string, args []string) error {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, path, append([]string{"config", "validate"}, args...)...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s config validate: %w: %s", path, err, strings.TrimSpace(string(out)))
	}
	return nil
}

// reexec replaces this program by the one that is on disk now. The process, its arguments and its environment
// remain the same. It only returns if that fails.
func reexec(path string) error {
	return fmt.Errorf("cannot run %s again: %w", path, syscall.Exec(path, os.Args, os.Environ()))
}
