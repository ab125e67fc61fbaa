// Package released tests that what was released goes on working. Each directory of testdata
// is named after the day and the commit of a release, and holds what it offered and stored:
//
//   - commands.txt, client.txt, protos.txt and words.txt list its commands and flags with
//     their defaults, the Go API of package client, its messages and RPCs, and the upper-case
//     words that programs rely on: reasons of errors and environment variables. Today's
//     lists may have more lines, and must have all of these. routes.txt and metrics.txt do the same for HTTP and metrics.
//   - kvnode.yaml and kvorch.yaml have every setting of a process with its default.
//   - data.tar.gz or .xz is a cluster as `kvctl dev` left it. NAMESPACE.jsonl is what export gives of
//     each namespace, config.json, namespaces.json and users.json what kvctl says of the settings.
//   - backup.tar.gz is a backup of namespace accounts, backup.txt what it has. NAMESPACE.restored is
//     what export gives of a further namespace of the backup, once that is restored.
//
// A directory whose name continues after the commit has a second cluster of that release. That of 019388e has feeds, transactions,
// keys with braces, and in watch-position the resume token of a watch. That of dae2509 has each partition rule, and collections of
// all types with many pages. That of 38ca4c4 has copysets, converted namespaces, a cache, limits and a read-only namespace.
//
// To add a release, check out its commit and run
//
//	KVASIR_RECORD=yes go test -count=1 -v -tags pebblegozstd -run '^TestRecord$' ./internal/test/released
//
// which writes the directory. Later lists hold all that earlier ones do: keep the data of
// earlier releases, and delete their lists. TestRoll rolls from previousRelease.
package released

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/programs"

	// The test runs these as processes. Imported, a change to them runs it again.
	_ "github.com/kvasirdb/kvasir/internal/control/orchestrator"
	_ "github.com/kvasirdb/kvasir/internal/node"
)

// releases returns the directories of the releases that have a file, the oldest first.
func releases(t *testing.T, file string) []string {
	t.Helper()
	found, err := filepath.Glob(filepath.Join("testdata", "*", file))
	if err != nil || len(found) == 0 {
		t.Fatalf("no release in testdata has %s (%v)", file, err)
	}
	for i := range found {
		found[i] = filepath.Dir(found[i])
	}
	return found
}

// buildToday returns the directory of today's programs.
func buildToday(t *testing.T) string {
	t.Helper()
	bin, err := programs.Today()
	if err != nil {
		t.Fatal(err)
	}
	return bin
}

// A cluster is one of `kvctl dev`, with a home of its own for what kvctl remembers.
type cluster struct {
	t *testing.T
	// bin has its programs, dir its data.
	bin, dir, home string
}

// newCluster returns a cluster that is stopped when the test ends.
func newCluster(t *testing.T, bin, dir string) *cluster {
	c := &cluster{t, bin, dir, t.TempDir()}
	t.Cleanup(func() {
		if out, err := c.run(bin, "", "dev", "stop", "--data", dir); err != nil {
			t.Logf("%s: %v", out, err) // it may never have started
		}
	})
	return c
}

// run runs the kvctl of a directory and returns what it printed.
func (c *cluster) run(bin, stdin string, args ...string) (string, error) {
	cmd := exec.Command(filepath.Join(bin, "kvctl"), args...)
	// Nothing of the surroundings: they may name another cluster.
	cmd.Env = []string{"HOME=" + c.home, "PATH=" + os.Getenv("PATH"), "TMPDIR=" + os.TempDir()}
	cmd.Stdin = strings.NewReader(stdin)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = errors.Join(err, errors.New(stderr.String()))
	}
	return string(out), err
}

// kvctl runs a command that has to succeed, and returns what it printed.
func (c *cluster) kvctl(args ...string) string {
	c.t.Helper()
	out, err := c.run(c.bin, "", args...)
	if err != nil {
		c.t.Fatalf("kvctl %s: %v", strings.Join(args, " "), err)
	}
	return out
}

// portPatience is how long the ports of a cluster are waited for, which another run of these
// tests may have.
const portPatience = 2 * time.Minute

// start starts the cluster, with flags if it is new.
func (c *cluster) start(flags ...string) {
	c.t.Helper()
	c.awaitPorts(append([]string{"dev", "--detach", "--data", c.dir}, flags...))
}

// startWithout starts all processes of a stored cluster but one.
func (c *cluster) startWithout(dead string) {
	c.t.Helper()
	args := []string{"dev", "start", "--data", c.dir}
	for _, p := range c.processes() {
		if p.Name != dead {
			args = append(args, p.Name)
		}
	}
	c.awaitPorts(args)
}

// awaitPorts repeats a command that starts processes while their ports are taken.
func (c *cluster) awaitPorts(args []string) {
	c.t.Helper()
	for end := time.Now().Add(portPatience); ; time.Sleep(time.Second) {
		_, err := c.run(c.bin, "", args...)
		if err == nil {
			return
		}
		if !strings.Contains(err.Error(), "ports are taken") || time.Now().After(end) {
			c.t.Fatalf("kvctl %s: %v", strings.Join(args, " "), err)
		}
	}
}

// export returns the records of a namespace, in the order of their keys.
func (c *cluster) export(namespace string, flags ...string) string {
	c.t.Helper()
	return c.kvctl(append([]string{"export", "--format", "jsonl", "-n", namespace}, flags...)...)
}
