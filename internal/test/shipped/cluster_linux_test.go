package shipped

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

const (
	// user is that of the image.
	user     = 65532
	patience = 15 * time.Minute
)

// The least memory and data with which nodes read past the page cache.
var memoryBytes, importBytes, requests = 128 << 20, 150 << 20, 4000

func init() {
	if slow.FullSize() {
		memoryBytes, importBytes, requests = 256<<20, 1e9, 20_000
	}
}

// A launcher returns the command that runs a process, and a function that kills it.
type launcher func(*testing.T, *process) (_ *exec.Cmd, kill func())

// inImage returns a launcher of containers with the security settings of the chart. As with its fsGroup, the volume belongs to root.
func inImage(image string) launcher {
	return func(t *testing.T, p *process) (*exec.Cmd, func()) {
		must(t, os.Chown(p.dir, 0, user))
		must(t, os.Chmod(p.dir, 0o775|os.ModeSetgid))
		name, config := fmt.Sprint("kvasir-shipped-", time.Now().UnixNano()), p.dir+".yaml"
		return exec.Command("docker", "run", "--rm", "--name", name, "--network=host", "--no-healthcheck", fmt.Sprint("--memory=", memoryBytes),
				"--read-only", "--cap-drop=ALL", "--security-opt=no-new-privileges",
				"-v", p.dir+":/data", "-v", p.backups+":"+p.backups, "-v", config+":/config.yaml:ro", image, "/bin/"+p.program, "--config", "/config.yaml"),
			func() { _ = exec.Command("docker", "rm", "--force", "--volumes", name).Run() }
	}
}

// process is a node or an orchestrator. Its settings and its log lie beside its directory.
type process struct {
	program, dir, backups string
	port                  int
	launch                launcher
	kill                  func()
}

// cluster has an orchestrator, which is its first process, and three nodes.
type cluster struct {
	t *testing.T
	// ctx ends if a process does so by itself.
	ctx       context.Context
	fail      context.CancelFunc
	bin, home string
	processes []*process
	endpoints []string
}

func startCluster(t *testing.T, bin, backups string, launchers [4]launcher) *cluster {
	c, base := &cluster{t: t, bin: bin, home: openDir(t)}, loopback.Base(t, 40)
	c.ctx, c.fail = context.WithCancel(t.Context())
	for i, launch := range launchers {
		name, port := fmt.Sprint("node", i), base+10*i
		p := &process{program: "kvnode", backups: backups, port: port, launch: launch}
		own := fmt.Sprintf("orchestrators: [%q]", address(base))
		if i == 0 {
			name, p.program = "orch1", "kvorch"
			own = fmt.Sprintf("bootstrap: {founding_nodes: 3}\nraft_listen: %q\npeers: [{name: orch1, raft_address: %[1]q, address: %q, admin_address: %q, gossip_address: %q}]",
				address(port+3), address(port), address(port+1), address(port+2))
		} else {
			c.endpoints = append(c.endpoints, address(port))
		}
		p.dir = filepath.Join(c.home, name)
		must(t, os.Mkdir(p.dir, 0o755))
		must(t, os.WriteFile(p.dir+".yaml", fmt.Appendf(nil, "name: %s\ndata_dir: %s\nlisten: %s\nadmin_listen: %s\ngossip_listen: %s\n%s\n",
			name, p.dir, address(port), address(port+1), address(port+2), own), 0o644))
		c.processes = append(c.processes, p)
		c.start(p)
		t.Cleanup(func() {
			if log := read(t, p.dir+".log"); t.Failed() {
				t.Logf("the log of %s ends with:\n%s", name, log[max(0, len(log)-3000):])
			}
		})
	}
	c.awaitHealth()
	return c
}

func (c *cluster) start(p *process) {
	cmd, kill := p.launch(c.t, p)
	log, err := os.OpenFile(p.dir+".log", os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	must(c.t, err)
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	must(c.t, cmd.Start())
	killed, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		if err := cmd.Wait(); !chans.IsClosed(killed) {
			c.t.Errorf("%s has ended by itself: %v", filepath.Base(p.dir), err)
			c.fail()
		}
	}()
	p.kill = func() {
		if !chans.IsClosed(killed) {
			close(killed)
			kill()
			<-ended
		}
	}
	c.t.Cleanup(p.kill)
}

func (c *cluster) try(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(c.ctx, patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, filepath.Join(c.bin, "kvctl"), args...)
	cmd.Env = []string{"HOME=" + c.home, "KVCTL_ENDPOINTS=" + strings.Join(c.endpoints, ",")}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (c *cluster) kvctl(args ...string) {
	c.t.Helper()
	began := time.Now()
	out, err := c.try(args...)
	c.t.Logf("kvctl %s (%.0f s)\n%s", strings.Join(args, " "), time.Since(began).Seconds(), out)
	must(c.t, err)
}

// await repeats a command of kvctl until its output is as wanted.
func (c *cluster) await(wanted func(out string) bool, args ...string) {
	c.t.Helper()
	for end := time.Now().Add(patience); ; time.Sleep(time.Second) {
		out, err := c.try(args...)
		if err == nil && wanted(out) {
			return
		}
		if c.ctx.Err() != nil || time.Now().After(end) {
			c.t.Fatalf("kvctl %s: %v\n%s", strings.Join(args, " "), err, out)
		}
	}
}

func (c *cluster) awaitHealth() {
	c.t.Helper()
	c.await(func(out string) bool { return strings.HasPrefix(out, "ok\n") }, "health")
}

func address(port int) string { return fmt.Sprint("127.0.0.1:", port) }

// openDir returns a temporary directory that the processes can enter. It is on a disk: files in memory would count against their limit.
func openDir(t *testing.T) string {
	dir, err := os.MkdirTemp("/var/tmp", "kvasir-shipped-")
	must(t, err)
	t.Cleanup(func() { must(t, os.RemoveAll(dir)) })
	must(t, os.Chmod(dir, 0o755))
	return dir
}

func output(t *testing.T, program string, args ...string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), program, args...).Output()
	if err != nil {
		t.Fatalf("%s %s: %v", program, strings.Join(args, " "), err)
	}
	return string(out)
}

func read(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	must(t, err)
	return string(b)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
