package process

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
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

// clusterVersionFlag is a flag of config validate.
const clusterVersionFlag = "cluster-version"

// checkReexec lets the program that is on disk now check the settings that are on disk now, and the version of the cluster. If it
// refuses them, the process must continue instead of ending.
func checkReexec(ctx context.Context, path string, args []string, cluster topology.Version) error {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	validate := func(flags ...string) ([]byte, error) {
		return exec.CommandContext(ctx, path, slices.Concat([]string{"config", "validate"}, args, flags)...).CombinedOutput()
	}
	if out, err := validate(); err != nil {
		return fmt.Errorf("%s config validate: %w: %s", path, err, strings.TrimSpace(string(out)))
	}
	if cluster <= topology.MinVersion { // the previous release lacks the flag
		return nil
	}
	if _, err := validate(fmt.Sprintf("--%s=%d", clusterVersionFlag, cluster)); err != nil {
		return fmt.Errorf("%s does not support cluster version %d, which never falls: install the newer programs again (%w)", path, cluster, err)
	}
	return nil
}

// reexec replaces this program by the one that is on disk now. The process, its arguments and its environment
// remain the same. It only returns if that fails.
func reexec(path string) error {
	return fmt.Errorf("cannot run %s again: %w", path, syscall.Exec(path, os.Args, os.Environ()))
}
