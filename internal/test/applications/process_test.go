package applications

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// launch runs a command and its children until the test ends. A test that fails shows the end of the command's log.
func launch(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	must(t, err)
	defer log.Close()
	cmd.Stderr = log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	must(t, cmd.Start())
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // it may have ended
		_ = cmd.Wait()                                      // it was killed
		logged, err := os.ReadFile(log.Name())
		must(t, err)
		if t.Failed() && len(logged) > 0 {
			t.Logf("the log of %s ends with:\n%s", cmd, logged[max(0, len(logged)-1000):])
		}
	})
}

// configure copies a file of testdata into a new directory, fills in its placeholders and @DIR@, and returns the path of the copy.
func configure(t *testing.T, name string, placeholdersAndValues ...string) string {
	t.Helper()
	template, err := os.ReadFile(filepath.Join("testdata", name))
	must(t, err)
	dir := t.TempDir()
	config := strings.NewReplacer(append(placeholdersAndValues, "@DIR@", dir)...).Replace(string(template))
	path := filepath.Join(dir, name)
	must(t, os.WriteFile(path, []byte(config), 0o644))
	return path
}
