// Package nameservers runs a cluster whose first name server dies. The processes are real ones, and ask the resolver of
// the system, so the test gives them a network and a resolv.conf of their own. Only root may make these.
package nameservers

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const (
	// insideEnv holds the directory of the programs if this process is in namespaces of its own.
	insideEnv = "KVASIR_NAMESERVERS_INSIDE"
	// patience bounds each wait.
	patience = 2 * time.Minute
	machines = 3
)

// Two of three machines restart while the first name server is dead. Lookups take 5 s then, longer than any attempt to
// connect may take. The machines still find each other, over gRPC, Raft and gossip, and people and applications find them.
func TestRestartsWithADeadNameServer(t *testing.T) {
	if dir := os.Getenv(insideEnv); dir != "" {
		inside(t, dir)
		return
	}
	if why := cannot(); why != "" {
		t.Skip("SKIPPED: this test needs network and mount namespaces: " + why)
	}
	t.Parallel()
	bin, err := programs.Today()
	if err != nil {
		t.Fatal(err)
	}
	cmd := namespaced("/proc/self/exe", "-test.run", "^"+t.Name()+"$", "-test.v")
	cmd.Env = append(os.Environ(), insideEnv+"="+bin)
	if out, err := runTied(cmd); err != nil {
		t.Errorf("%v:\n%s", err, out)
	}
}

// namespaced returns a command that becomes the first process of new namespaces. The kernel ends all processes in them
// when it ends.
func namespaced(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(name, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS | syscall.CLONE_NEWPID, Pdeathsig: syscall.SIGKILL,
	}
	return cmd
}

// runTied runs a command that dies with this process. Pdeathsig is about the thread that started it, so that thread must
// stay.
func runTied(cmd *exec.Cmd) ([]byte, error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	return cmd.CombinedOutput()
}

// cannot returns why the test cannot run here, or "".
func cannot() string {
	if os.Geteuid() != 0 {
		return "only root may make them"
	}
	if out, err := runTied(namespaced("sh", "-ec", "mount --make-rprivate / && mount -t proc proc /proc && ip link set lo up")); err != nil {
		return fmt.Sprintf("they cannot be made here: %v: %s", err, bytes.TrimSpace(out))
	}
	return ""
}

func inside(t *testing.T, bin string) {
	dir := t.TempDir()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	check(syscall.Mount("", "/", "", syscall.MS_PRIVATE|syscall.MS_REC, ""))
	check(syscall.Mount("proc", "/proc", "proc", 0, ""))
	check(exec.Command("ip", "link", "set", "lo", "up").Run())
	check(replaceFile(dir, "/etc/resolv.conf", "nameserver 127.0.0.53\nnameserver 127.0.0.54\n"))
	check(replaceFile(dir, "/etc/nsswitch.conf", "hosts: files dns\n"))
	var firstIsDead, secondIsDead atomic.Bool
	for address, dead := range map[string]*atomic.Bool{"127.0.0.53:53": &firstIsDead, "127.0.0.54:53": &secondIsDead} {
		conn, err := net.ListenPacket("udp", address)
		check(err)
		defer conn.Close()
		go serveNames(conn, dead)
	}

	var all []*process
	for i := 1; i <= machines; i++ {
		for _, program := range []string{"kvorch", "kvnode"} {
			p := &process{bin: bin, program: program, machine: i, dir: dir}
			check(os.WriteFile(p.file("yaml"), []byte(p.config()), 0o600))
			check(p.start())
			all = append(all, p)
		}
	}
	defer func() {
		for _, p := range all {
			p.kill()
			if t.Failed() {
				log, _ := os.ReadFile(p.file("log"))
				t.Logf("%s of machine %d:\n%s", p.program, p.machine, log[max(0, len(log)-4<<10):])
			}
		}
	}()
	serves(t, "at first")
	firstIsDead.Store(true)
	for _, p := range all[2:] {
		p.kill()
		check(p.start())
	}
	serves(t, "after the restarts")

	// Each command is a new process, which knows no addresses yet.
	kvctl := exec.Command(filepath.Join(bin, "kvctl"), "--endpoints", address(2, 7400), "get", "key")
	kvctl.Env = programs.Environ(t)
	if out, err := kvctl.CombinedOutput(); err != nil || !strings.Contains(string(out), "after the restarts") {
		t.Errorf("kvctl get: %v: %s", err, out)
	}
}

// replaceFile gives a file of the system another content, in the mount namespace of this process.
func replaceFile(dir, path, content string) error {
	if _, err := os.Stat(path); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	own := filepath.Join(dir, filepath.Base(path))
	if err := os.WriteFile(own, []byte(content), 0o644); err != nil {
		return err
	}
	return syscall.Mount(own, path, "", syscall.MS_BIND, "")
}

// address returns the address of a machine by its name.
func address(machine, port int) string { return fmt.Sprintf("kv%d.test:%d", machine, port) }

// serveNames answers questions for the IPv4 addresses of machines, and knows no others. A dead server receives questions and
// never answers, as if the network dropped them.
func serveNames(conn net.PacketConn, dead *atomic.Bool) {
	const header, ipv4 = 12, 1
	for {
		message := make([]byte, 512)
		n, from, err := conn.ReadFrom(message)
		if err != nil {
			return
		}
		if dead.Load() {
			continue
		}
		end := header + bytes.IndexByte(message[header:n], 0) + 1 + 4 // of the question: a name, a type and a class
		answer := message[:end]
		binary.BigEndian.PutUint16(answer[2:], 0x8180) // an answer, and no error
		clear(answer[6:header])
		if binary.BigEndian.Uint16(answer[end-4:]) == ipv4 {
			machine := answer[header+3] - '0' // the name is "\x03kv1\x04test\x00"
			answer[7] = 1                     // one record: the name in the question, IPv4, internet, 0 s to live, 4 bytes
			answer = append(answer, 0xc0, header, 0, ipv4, 0, 1, 0, 0, 0, 0, 0, 4, 127, 0, 0, 10+machine)
		}
		_, _ = conn.WriteTo(answer, from)
	}
}

// process is a node or an orchestrator.
type process struct {
	bin, program, dir string
	machine           int
	cmd               *exec.Cmd
}

func (p *process) file(kind string) string {
	return filepath.Join(p.dir, fmt.Sprintf("%s%d.%s", p.program, p.machine, kind))
}

func (p *process) config() string {
	var b strings.Builder
	own := func(port int) string { return fmt.Sprintf("127.0.0.%d:%d", 10+p.machine, port) }
	fmt.Fprintf(&b, "data_dir: %s\n", p.file("data"))
	if p.program == "kvnode" {
		fmt.Fprintf(&b, "name: node%d\nlisten: %s\nadmin_listen: %s\ngossip_listen: %s\n", p.machine, own(7400), own(7401), own(7402))
		fmt.Fprintf(&b, "advertise: %s\nadmin_advertise: %s\ngossip_advertise: %s\n", address(p.machine, 7400), address(p.machine, 7401), address(p.machine, 7402))
		fmt.Fprintf(&b, "orchestrators: [%s, %s, %s]\n", address(1, 7500), address(2, 7500), address(3, 7500))
		return b.String()
	}
	fmt.Fprintf(&b, "name: orch%d\nlisten: %s\nadmin_listen: %s\ngossip_listen: %s\nraft_listen: %s\n", p.machine, own(7500), own(7501), own(7502), own(7503))
	b.WriteString("peers:\n")
	for i := 1; i <= machines; i++ {
		fmt.Fprintf(&b, "  - {name: orch%d, address: %q, admin_address: %q, gossip_address: %q, raft_address: %q}\n",
			i, address(i, 7500), address(i, 7501), address(i, 7502), address(i, 7503))
	}
	return b.String()
}

func (p *process) start() error {
	log, err := os.OpenFile(p.file("log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	p.cmd = exec.Command(filepath.Join(p.bin, p.program), "--config", p.file("yaml"))
	p.cmd.Stdout, p.cmd.Stderr = log, log
	return p.cmd.Start()
}

func (p *process) kill() {
	_ = p.cmd.Process.Kill() // it may have ended
	_ = p.cmd.Wait()         // which returns that it was killed
}

// serves waits until each node reaches all others, and the orchestrators have a leader that can change the cluster. Then a
// write needs all three replicas.
func serves(t *testing.T, value string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	for i := 1; i <= machines; i++ {
		until(ctx, t, func() error { return converged(ctx, i) })
	}
	until(ctx, t, func() error {
		c, err := client.New(ctx, []string{address(3, 7400)})
		if err != nil {
			return err
		}
		defer c.Close()
		_, err = c.Put(ctx, []byte("key"), []byte(value), client.W("all"))
		return err
	})
}

// until repeats a step until it succeeds.
func until(ctx context.Context, t *testing.T, step func() error) {
	t.Helper()
	for {
		err := step()
		if err == nil {
			return
		}
		select {
		case <-ctx.Done():
			t.Fatalf("not within %s: %v", patience, err)
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// converged returns an error unless the node of a machine serves, and reaches all others.
func converged(ctx context.Context, machine int) error {
	cc, err := rpc.Transport{Dial: rpc.NetDialer}.NewConn(address(machine, 7400))
	if err != nil {
		return err
	}
	defer cc.Close()
	resp, err := adminv1.NewStatusServiceClient(cc).GetNodeStatus(ctx, &adminv1.GetNodeStatusRequest{})
	if err != nil {
		return err
	}
	if s := resp.GetStatus(); s.GetState() != adminv1.NodeStatus_STATE_SERVING || len(s.GetUnreachable()) > 0 {
		return fmt.Errorf("node%d: %v", machine, s)
	}
	cluster, err := adminv1.NewControlServiceClient(cc).GetClusterStatus(ctx, &adminv1.GetClusterStatusRequest{})
	if err != nil {
		return err
	}
	if !cluster.GetControlPlaneAvailable() || len(cluster.GetOrchestrators()) != machines {
		return fmt.Errorf("node%d: the orchestrators have no leader", machine)
	}
	for _, o := range cluster.GetOrchestrators() {
		if s := o.GetStatus(); s.GetLeader() == "" {
			return fmt.Errorf("node%d: an orchestrator follows no leader: %v", machine, o)
		}
	}
	return nil
}
