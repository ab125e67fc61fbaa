package released

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

const (
	// A test that runs in its own namespaces finds the programs of the release and of today by these variables.
	releaseVariable = "KVASIR_TEST_RELEASE"
	todayVariable   = "KVASIR_TEST_TODAY"

	// isolate runs a command as the first process of new namespaces. When it ends, the kernel ends all that it has started, and removes
	// its networks.
	isolate = "unshare --map-root-user --net --mount --pid --fork --kill-child --mount-proc"
	// makeBridge makes the network that the machines share. The test itself is at 192.0.2.100.
	makeBridge = `mount -t tmpfs tmpfs /run
ip link set lo up
ip link add hub type bridge
ip address add 192.0.2.100/24 dev hub
ip link set hub up
`
	// makeMachine makes the network stack of the machine with the number $1.
	makeMachine = `ip netns add kv$1
ip link add kv$1 type veth peer name eth0 netns kv$1
ip link set kv$1 master hub up
ip -n kv$1 address add 192.0.2.$1/24 dev eth0
ip -n kv$1 link set eth0 up
ip -n kv$1 link set lo up
`
)

// network is a private network of machines that share a directory of programs. At first, these are the release's.
type network struct {
	*cluster
	release, today string
}

// inNetwork runs the calling test again in namespaces from which no route leads out. There it calls test, with machines at 192.0.2.1,
// 192.0.2.2 and so on.
func inNetwork(t *testing.T, release string, machines int, test func(*network)) {
	if os.Getenv(todayVariable) == "" {
		rerunIsolated(t, release)
		return
	}
	script := func(text string, args ...string) {
		if out, err := exec.Command("sh", append([]string{"-ec", text, "sh"}, args...)...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	script(makeBridge)
	for i := range machines {
		script(makeMachine, fmt.Sprint(i+1))
	}
	n := &network{&cluster{t: t, bin: t.TempDir(), dir: t.TempDir(), home: t.TempDir()}, os.Getenv(releaseVariable), os.Getenv(todayVariable)}
	replace(t, n.release, n.bin)
	test(n)
}

func rerunIsolated(t *testing.T, release string) {
	isolated := func(args ...string) *exec.Cmd {
		words := append(strings.Fields(isolate), args...)
		cmd := exec.Command(words[0], words[1:]...)
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		return cmd
	}
	if out, err := isolated("sh", "-ec", makeBridge+makeMachine, "sh", "1").CombinedOutput(); err != nil {
		t.Skipf("it needs unshare, ip (Debian's iproute2), and the permission to make network namespaces: %v: %s", err, out)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := isolated(self, "-test.run=^"+t.Name()+"$", "-test.timeout=10m")
	cmd.Env = []string{
		"PATH=" + os.Getenv("PATH"), "TMPDIR=" + t.TempDir(), releaseVariable + "=" + buildRelease(t, release), todayVariable + "=" + buildToday(t),
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// daemon is a process on a machine of a network.
type daemon struct {
	*exec.Cmd
	log string
}

// on returns a command that runs a program on a machine.
func (n *network) on(machine int, program string, args ...string) *exec.Cmd {
	cmd := exec.Command("ip", append([]string{"netns", "exec", fmt.Sprint("kv", machine), filepath.Join(n.bin, program)}, args...)...)
	cmd.Env = []string{"HOME=" + n.t.TempDir(), "PATH=" + os.Getenv("PATH")}
	return cmd
}

// launch starts a command with further variables, and stops it when the test ends.
func (n *network) launch(cmd *exec.Cmd, variables ...string) *daemon {
	log, err := os.CreateTemp(n.dir, "*.log")
	if err != nil {
		n.t.Fatal(err)
	}
	defer log.Close()
	cmd.Env, cmd.Stdout, cmd.Stderr = append(cmd.Env, variables...), log, log
	if err := cmd.Start(); err != nil {
		n.t.Fatal(err)
	}
	d := &daemon{cmd, log.Name()}
	n.t.Cleanup(func() {
		_ = d.stop() // the test may have stopped it
		if n.t.Failed() {
			said := d.said()
			n.t.Logf("the log of %s ends with:\n%s", cmd, said[max(0, len(said)-2000):])
		}
	})
	return d
}

func (d *daemon) stop() error {
	if err := d.Process.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	return d.Wait()
}

func (d *daemon) said() string {
	b, _ := os.ReadFile(d.log) // launch has created it
	return string(b)
}

// runsReplacedProgram reports whether the process still runs a program that has been replaced on disk.
func (d *daemon) runsReplacedProgram() bool {
	program, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", d.Process.Pid)) // it fails if the process has ended
	return strings.HasSuffix(program, " (deleted)")
}
