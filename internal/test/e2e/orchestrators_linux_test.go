package e2e

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/transport/authority"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

const (
	// smallDiskBytes is the size of each node's disk, and diskFillPercent how full the disks are when a node is lost.
	smallDiskBytes  = 300 << 20
	diskFillPercent = 50
)

// machines is a cluster with TLS whose processes have configuration files, as in production. Process i has ten ports from port + 10 i.
// Nodes 1 to 6 are the first processes, and orchestrators 1 to 6 the next ones.
type machines struct {
	t         *testing.T
	bin, dir  string
	port      int
	authority *authority.Authority
	admin     secure.TLSFiles
	gossipKey string
	running   map[string]*exec.Cmd
}

func newMachines(t *testing.T) *machines {
	if out, err := exec.Command("unshare", "-rm", "mount", "-t", "tmpfs", "tmpfs", t.TempDir()).CombinedOutput(); err != nil {
		t.Skipf("small disks cannot be mounted here: %v: %s", err, out)
	}
	m := &machines{t: t, dir: t.TempDir(), port: freePorts(t, 120), running: map[string]*exec.Cmd{}}
	m.gossipKey = base64.StdEncoding.EncodeToString([]byte(rand.Text())[:24])
	var err error
	if m.bin, err = binaries(); err != nil {
		t.Fatal(err)
	}
	if m.authority, err = authority.Create(filepath.Join(m.dir, "tls"), authority.DefaultCluster); err != nil {
		t.Fatal(err)
	}
	m.admin = m.issue(authority.Client, "admin")
	t.Cleanup(func() {
		for name := range m.running {
			m.kill(name)
			if log, err := os.ReadFile(filepath.Join(m.dir, name+".log")); err == nil && t.Failed() {
				t.Logf("%s:\n%s", name, log[max(0, len(log)-2000):])
			}
		}
	})
	return m
}

func (m *machines) issue(kind authority.Kind, name string, hosts ...string) secure.TLSFiles {
	c, err := m.authority.Issue(kind, name, hosts, 24*time.Hour)
	if err != nil {
		m.t.Fatal(err)
	}
	return c.Files
}

func (m *machines) nodeAt(i, offset int) string {
	return fmt.Sprint("127.0.0.1:", m.port+10*(i-1)+offset)
}

func (m *machines) orchestratorAt(i, offset int) string { return m.nodeAt(6+i, offset) }

func (m *machines) endpoints() []string {
	return []string{m.nodeAt(1, 0), m.nodeAt(2, 0), m.nodeAt(3, 0)}
}

// start runs a command with a configuration file, to which it adds what all processes have in common.
func (m *machines) start(name, settings string, command ...string) {
	files, path := m.issue(authority.Node, name, "127.0.0.1"), filepath.Join(m.dir, name)
	settings += fmt.Sprintf("name: %s\ndata_dir: %s/data\ngossip_key: %q\ntls: {cert: %s, key: %s, ca: %s}\n", name, path, m.gossipKey, files.Cert, files.Key, files.CA)
	if err := os.Mkdir(path, 0o700); err != nil {
		m.t.Fatal(err)
	}
	if err := os.WriteFile(path+".yaml", []byte(settings), 0o600); err != nil {
		m.t.Fatal(err)
	}
	log, err := os.Create(path + ".log")
	if err != nil {
		m.t.Fatal(err)
	}
	defer log.Close()
	cmd := exec.Command(command[0], append(command[1:], "--config", path+".yaml")...)
	cmd.Env, cmd.Stdout, cmd.Stderr = programs.Environ(m.t), log, log
	if err := cmd.Start(); err != nil {
		m.t.Fatal(err)
	}
	m.running[name] = cmd
}

// startNode starts a node on a small disk, which is mounted only for it. It is configured with the first three orchestrators.
func (m *machines) startNode(i int) {
	name, settings := fmt.Sprint("node", i), fmt.Sprintf("zone: z%d\nmemtable_bytes: 4MiB\n", i%3)
	for offset, port := range []string{"", "admin_", "gossip_"} {
		settings += fmt.Sprintf("%[1]slisten: %[2]s\n%[1]sadvertise: %[2]s\n", port, m.nodeAt(i, offset))
	}
	settings += fmt.Sprintf("orchestrators: [%q, %q, %q]\n", m.orchestratorAt(1, 0), m.orchestratorAt(2, 0), m.orchestratorAt(3, 0))
	mount := fmt.Sprintf(`mount -t tmpfs -o size=%d tmpfs "$0" && exec "$@"`, smallDiskBytes)
	m.start(name, settings, "unshare", "-rm", "sh", "-c", mount, filepath.Join(m.dir, name), filepath.Join(m.bin, "kvnode"))
}

// startOrchestrator starts one of the three founders, or a later one, which knows only itself.
func (m *machines) startOrchestrator(i int) {
	settings, peers := "join_existing: true\n", []int{i}
	if i <= 3 {
		settings = "bootstrap: {founding_nodes: 6, administrator: admin, replace_after: 20s, health_checks: {interval: 3s, timeout: 3s}}\n"
		peers = []int{1, 2, 3}
	}
	for offset, port := range []string{"", "admin_", "gossip_", "raft_"} {
		settings += fmt.Sprintf("%slisten: %s\n", port, m.orchestratorAt(i, offset))
	}
	settings += "peers:\n"
	for _, p := range peers {
		settings += fmt.Sprintf("  - {name: orch%d, address: %q, admin_address: %q, gossip_address: %q, raft_address: %q}\n",
			p, m.orchestratorAt(p, 0), m.orchestratorAt(p, 1), m.orchestratorAt(p, 2), m.orchestratorAt(p, 3))
	}
	m.start(fmt.Sprint("orch", i), settings, filepath.Join(m.bin, "kvorch"))
}

func (m *machines) kill(name string) {
	_ = m.running[name].Process.Kill() // it may have ended by itself
	_ = m.running[name].Wait()
	delete(m.running, name)
}

// kvctl runs a command as the administrator, and returns its output.
func (m *machines) kvctl(args ...string) (string, error) {
	flags := []string{"--endpoints", strings.Join(m.endpoints(), ","), "--timeout", "30s", "--tls-cert", m.admin.Cert, "--tls-key", m.admin.Key, "--tls-ca", m.admin.CA}
	cmd := exec.Command(filepath.Join(m.bin, "kvctl"), slices.Concat(flags, args)...)
	cmd.Env = programs.Environ(m.t)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// awaitOutput waits until a command succeeds with an output that meets a condition.
func (m *machines) awaitOutput(what string, holds func(out string) bool, args ...string) {
	m.t.Helper()
	await.Until(m.t, what, func() bool {
		time.Sleep(500 * time.Millisecond)
		out, err := m.kvctl(args...)
		return err == nil && holds(out)
	})
}

// diskPercent returns how full the disks of the running nodes are on average.
func (m *machines) diskPercent() int {
	var used, size uint64
	for name, cmd := range m.running {
		if !strings.HasPrefix(name, "node") {
			continue
		}
		var s syscall.Statfs_t
		if err := syscall.Statfs(fmt.Sprintf("/proc/%d/root%s/%s", cmd.Process.Pid, m.dir, name), &s); err != nil {
			m.t.Fatal(err)
		}
		used, size = used+s.Blocks-s.Bavail, size+s.Blocks
	}
	return int(100 * used / size)
}

// fillDisks writes values that do not compress until the disks are as full as the test wants them.
func (m *machines) fillDisks(c *client.Client) {
	for i := 0; m.diskPercent() < diskFillPercent; i++ {
		value := make([]byte, 64<<10)
		rand.Read(value)
		if _, err := c.Put(m.t.Context(), fmt.Append(nil, "fill/", i), value); err != nil {
			m.t.Fatal(err)
		}
	}
}

// keepWriting writes keys and reads them back until stop is called, which returns how many. Each failure fails the test.
func keepWriting(t *testing.T, c *client.Client) (stop func() int64) {
	var stopped atomic.Bool
	var written atomic.Int64
	var writers sync.WaitGroup
	for range 4 {
		writers.Go(func() {
			for ; !stopped.Load(); time.Sleep(10 * time.Millisecond) {
				key := fmt.Append(nil, "live/", written.Add(1))
				if _, err := c.Put(context.Background(), key, key); err != nil {
					t.Errorf("put %s: %v", key, err)
					return
				}
				if got, err := c.Get(context.Background(), key); err != nil || !bytes.Equal(got.Value, key) {
					t.Errorf("get %s = %q, %v", key, got.Value, err)
					return
				}
			}
		})
	}
	return func() int64 {
		stopped.Store(true)
		writers.Wait()
		return written.Load()
	}
}

// Six nodes in three zones lose one. Then all orchestrators are replaced, the first one after its crash. No request fails.
func TestE2EANodeIsLostAndAllOrchestratorsAreReplaced(t *testing.T) {
	slow.Long(t)
	m := newMachines(t)
	for i := 1; i <= 3; i++ {
		m.startOrchestrator(i)
	}
	for i := 1; i <= 6; i++ {
		m.startNode(i)
	}
	m.awaitOutput("the cluster is healthy", func(out string) bool { return strings.HasPrefix(out, "ok") }, "health")
	c, err := client.New(t.Context(), m.endpoints(), append(slices.Clone(steady), client.WithTLSFiles(m.admin.Cert, m.admin.Key, m.admin.CA))...)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	m.fillDisks(c)
	stop := keepWriting(t, c)
	defer stop()

	m.kill("node6")
	m.awaitOutput("node6 is replaced, or the cluster asks for another node", func(nodes string) bool {
		health, _ := m.kvctl("health") // it fails while a node is down
		return !strings.Contains(nodes, "node6") || strings.Contains(health, "add a node")
	}, "node", "ls")

	m.kill("orch1")
	for i := 1; i <= 3; i++ {
		old := fmt.Sprint("orch", i)
		m.startOrchestrator(3 + i)
		await.Until(t, "the new orchestrator listens", func() bool { return listens(m.orchestratorAt(3+i, 0)) })
		if out, err := m.kvctl("orchestrator", "replace", old, m.orchestratorAt(3+i, 0), "--yes"); err != nil {
			t.Fatalf("replace %s: %v: %s", old, err, out)
		}
		if m.running[old] != nil {
			m.kill(old)
		}
	}
	// The nodes forward this to orchestrators that their files do not name.
	if out, err := m.kvctl("namespace", "set", "default", "--repair-chance", "0.5"); err != nil {
		t.Fatalf("the cluster cannot be changed: %v: %s", err, out)
	}
	out, err := m.kvctl("orchestrator", "ls")
	if err != nil || strings.Count(out, "follower") != 2 || strings.Count(out, "orch") != 3 {
		t.Errorf("the orchestrators are %v:\n%s", err, out)
	}
	written := stop()
	for i := range written {
		key := fmt.Append(nil, "live/", i+1)
		if got, err := c.Get(t.Context(), key); err != nil || !bytes.Equal(got.Value, key) {
			t.Fatalf("get %s = %q, %v", key, got.Value, err)
		}
	}
	t.Logf("%d keys were written and read meanwhile; the disks are %d%% full\n%s", written, m.diskPercent(), out)
}

// listens reports whether an address accepts connections.
func listens(address string) bool {
	conn, err := net.Dial("tcp", address)
	return err == nil && conn.Close() == nil
}
