package clustermode

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
)

// library is a client library, with a small program that uses its cluster client.
//
// The program gets the cluster ports of the first nodes. It reads one request from each line, and prints a line of words, or the error:
//
//	set KEY...     stores each key with itself as the value, and prints the keys
//	get KEY...     prints the values
//	scan PATTERN   prints the keys that all masters return, including repetitions
type library struct {
	name string
	// command is for the shell, which runs it in testdata. $L is the directory of the programs that have to be built.
	command string
}

var libraries = []library{
	{"redis-py", "/usr/bin/python3 client.py"},
	{"go-redis", "$L/goclient"},
	{"node-redis", "env NODE_PATH=/usr/share/nodejs node client.js"},
	{"phpredis", "php client.php"},
}

// keysPerStep is how many keys each program adds after each change of the cluster.
const keysPerStep = 100

// Each library keeps running while a node is added, and while a master that it was given is killed. After each change, it finds all
// its keys, sends each command to the master of the key, and scans each key once.
//
// KVASIR_LIBRARIES is a regular expression for the libraries to run.
func TestLibraries(t *testing.T) {
	chosen, err := regexp.Compile(os.Getenv("KVASIR_LIBRARIES"))
	must(t, err)
	if chosen.String() == "" {
		t.Skip("make test-cluster-mode fetches the libraries, and runs them")
	}
	dir, c := fetchLibraries(t), startCluster(t)
	c.awaitMasters()
	var running []*program
	for _, l := range libraries {
		if chosen.MatchString(l.name) {
			running = append(running, launch(t, l, dir, c.ports()))
		}
	}
	verify := func(step string) {
		for _, p := range running {
			t.Logf("%-6s %-10s writes after %4.1f s", step, p.name, p.write(step).Seconds())
		}
		c.awaitMasters()
		t.Logf("%-6s the shards have the masters %s", step, c.masters(c.ports()[0]))
		keys := 0
		for _, p := range running {
			t.Logf("%-6s %-10s reads at the masters after %4.1f s", step, p.name, p.readAtMasters(c).Seconds())
			keys += len(p.keys)
		}
		for _, p := range running {
			t.Logf("%-6s %-10s scans each key once after %4.1f s", step, p.name, p.scan().Seconds())
		}
		c.check(keys)
	}
	verify("start")
	c.kvctl("dev", "add")
	c.kvctl("ring", "apply", "--add", "node4", "--yes", "--wait")
	verify("added")
	must(t, c.Kill(t.Context(), c.oldestMaster()))
	verify("killed")
}

// fetchLibraries installs the packages of Debian, and returns the directory into which it has built the program for go-redis.
func fetchLibraries(t *testing.T) string {
	root, err := programs.Root()
	must(t, err)
	dir := filepath.Join(root, "bin", "libraries")
	for _, cmd := range []*exec.Cmd{
		exec.Command("../install.sh", "python3-redis", "php-cli", "php-redis", "nodejs", "node-redis", "redis-tools"),
		exec.Command("go", "build", "-C", "goclient", "-o", filepath.Join(dir, "goclient"), "."),
	} {
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", cmd, err, out)
		}
	}
	return dir
}

// program is a running program of a library.
type program struct {
	t     *testing.T
	name  string
	input io.Writer
	lines chan string
	// keys are those that it has written, in order.
	keys []string
}

func launch(t *testing.T, l library, dir string, ports []string) *program {
	p := &program{t: t, name: l.name, lines: make(chan string, 1)}
	cmd := exec.CommandContext(t.Context(), "sh", "-c", "exec "+l.command+" "+strings.Join(ports, " "))
	cmd.Dir, cmd.Env = "testdata", append(os.Environ(), "L="+dir, "PYTHONDONTWRITEBYTECODE=1")
	var log strings.Builder
	cmd.Stderr = &log
	output, err := cmd.StdoutPipe()
	must(t, err)
	p.input, err = cmd.StdinPipe()
	must(t, err)
	must(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Wait() // it was killed
		if t.Failed() {
			t.Logf("the log of %s ends with: %s", p.name, log.String()[max(0, log.Len()-1000):])
		}
	})
	go func() {
		defer close(p.lines)
		for lines := bufio.NewScanner(output); lines.Scan(); {
			p.lines <- lines.Text()
		}
	}()
	return p
}

const (
	// patience is far more than a library needs that recovers at all, and than the time for which a former master repeats keys.
	patience = 3 * time.Minute
	// pause is the time between two attempts.
	pause = 500 * time.Millisecond
)

// request returns the words of the reply, or the error that the program has printed.
func (p *program) request(name string, words ...string) ([]string, error) {
	p.t.Helper()
	fmt.Fprintln(p.input, name, strings.Join(words, " ")) // a program that has ended closes its output, too
	select {
	case line, open := <-p.lines:
		if !open {
			p.t.Fatalf("%s has ended", p.name)
		}
		if strings.HasPrefix(line, "error: ") {
			return nil, fmt.Errorf("%s: %s", name, line)
		}
		return strings.Fields(line), nil
	case <-time.After(patience):
		p.t.Fatalf("%s does not answer %s", p.name, name)
		return nil, nil
	}
}

// eventually repeats an attempt until it succeeds, and returns how long that has taken.
func (p *program) eventually(attempt func() error) time.Duration {
	p.t.Helper()
	for began := time.Now(); ; time.Sleep(pause) {
		err := attempt()
		if err == nil {
			return time.Since(began)
		}
		if time.Since(began) > patience {
			p.t.Fatalf("%s: %v", p.name, err)
		}
	}
}

// write adds the keys of a step.
func (p *program) write(step string) time.Duration {
	var keys []string
	for i := range keysPerStep {
		keys = append(keys, fmt.Sprintf("%s:%s:%d", p.name, step, i))
	}
	p.keys = slices.Sorted(slices.Values(slices.Concat(p.keys, keys)))
	return p.eventually(func() error {
		_, err := p.request("set", keys...)
		return err
	})
}

// readAtMasters reads all keys until each GET arrives at the master of its key, twice in a row. A node redirects a slot only once, so
// the second pass shows that the library has learned the masters. A wrong value fails at once.
func (p *program) readAtMasters(c *cluster) time.Duration {
	pass := func() error {
		want, masters := c.gets(), c.masters(c.ports()[0])
		for _, key := range p.keys {
			want[masterOf(masters, key)]++
		}
		values, err := p.request("get", p.keys...)
		if err != nil {
			return err
		}
		if !slices.Equal(values, p.keys) {
			p.t.Fatalf("%s reads %q, want %q", p.name, values, p.keys)
		}
		if got := c.gets(); !maps.Equal(got, want) {
			return fmt.Errorf("the nodes have served %v GET commands, want %v", got, want)
		}
		return nil
	}
	return p.eventually(func() error {
		if err := pass(); err != nil {
			return err
		}
		return pass()
	})
}

// scan scans until it gets no key twice. A scan that skips a key fails at once.
func (p *program) scan() time.Duration {
	return p.eventually(func() error {
		found, err := p.request("scan", p.name+":*")
		if err != nil {
			return err
		}
		if distinct := slices.Compact(slices.Sorted(slices.Values(found))); !slices.Equal(distinct, p.keys) {
			p.t.Fatalf("a scan of %s finds %d of %d keys", p.name, len(distinct), len(p.keys))
		}
		if len(found) > len(p.keys) {
			return fmt.Errorf("a scan returns %d keys, want %d", len(found), len(p.keys))
		}
		return nil
	})
}
