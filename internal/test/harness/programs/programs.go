// Package programs builds kvnode, kvorch and kvctl for tests that run them as processes.
package programs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"sync"
	"syscall"
	"testing"
)

// Today returns a directory with the programs as the source has them now.
//
// It is the same directory every time, bin/test of the project: the go command links only
// what has changed since. Test packages that run at once take turns.
//
// It removes the settings of the programs from the environment: they are meant for the user's own cluster.
var Today = sync.OnceValues(func() (string, error) {
	for _, variable := range os.Environ() {
		if name := setting.FindString(variable); name != "" {
			os.Unsetenv(name)
		}
	}
	root, err := Root()
	if err != nil {
		return "", err
	}
	return Build(filepath.Join(root, "bin", "test"), func() (string, error) { return root, nil })
})

var setting = regexp.MustCompile(`^KV(CTL|NODE|ORCH)_[^=]*`)

// Environ returns an environment in which kvctl knows neither the user's contexts nor a cluster of make run.
func Environ(t testing.TB) []string {
	return []string{"HOME=" + t.TempDir(), "PATH=" + os.Getenv("PATH"), "TMPDIR=" + os.TempDir()}
}

// Build builds the programs into a directory from the source that find returns, and returns
// the directory. find is called once no other process builds there. flags are further ones of go build.
func Build(dir string, find func() (source string, err error), flags ...string) (string, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", fmt.Errorf("make a directory for the programs: %w", err)
	}
	lock, err := os.OpenFile(dir+".lock", os.O_CREATE|os.O_RDWR, 0o644)
	if err != nil {
		return "", fmt.Errorf("lock %s: %w", dir, err)
	}
	defer lock.Close() // which frees it
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		return "", fmt.Errorf("lock %s: %w", dir, err)
	}
	source, err := find()
	if err != nil || source == "" {
		return dir, err
	}
	build := exec.Command("go", append(append([]string{"build", "-tags", "pebblegozstd", "-ldflags", "-s -w", "-o", dir + "/"}, flags...), "./cmd/kvnode", "./cmd/kvorch", "./cmd/kvctl")...)
	build.Dir, build.Env = source, append(os.Environ(), "GOGC=400") // a third less work
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build the programs of %s: %w\n%s", source, err, out)
	}
	return dir, nil
}

// Root returns the directory of the project, in which the tests run.
func Root() (string, error) {
	dir, err := os.Getwd()
	for err == nil {
		if _, err = os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir, nil
		}
		if parent := filepath.Dir(dir); errors.Is(err, fs.ErrNotExist) && parent != dir {
			dir, err = parent, nil
		}
	}
	return "", fmt.Errorf("find the project's directory: %w", err)
}
