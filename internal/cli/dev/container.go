package dev

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/sys/cgroup"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
)

// containerStop is how long a process may take to stop: docker stop kills it after 10 s.
const containerStop = 8 * time.Second

func (d *Commands) container() *cobra.Command {
	return &cobra.Command{
		Use: "container", Short: "Run a node with its orchestrator in a container",
		Long: `Runs one node and its orchestrator until they are stopped. This is what docker run IMAGE does. The
node listens on port 7400, and stores its data in /data, or in --data. If one of the two processes
crashes, the other one is stopped too and the exit code is 1, so that the container can be
restarted.

The node has no TLS, so it accepts only clients inside the container. With KVNODE_INSECURE=on, it
also accepts clients on published ports and in other containers. Anyone who reaches the node can
then read and change everything.

If the environment contains other settings of a node (KVNODE_NAME, KVNODE_ORCHESTRATORS and so on),
this command runs kvnode instead.`,
		Example: `  kvctl dev container
  kvctl dev container --data /data`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if configuresNode(os.Environ()) {
				program := filepath.Join(d.BinDir, "kvnode")
				return fmt.Errorf("cannot run %s: %w", program, syscall.Exec(program, []string{program}, os.Environ()))
			}
			insecure, err := parseInsecure(os.Getenv(insecureVariable))
			if err != nil {
				return terminal.Usagef("%s", err)
			}
			if !insecure {
				stop := refuseOutside()
				defer stop()
			}
			return devError(d.RunContainer(cmd.Context(), cmp.Or(d.data, "/data"), insecure,
				devcluster.Settings{Nodes: 1, Orchestrators: 1, Zones: 1, Port: 7400, Playground: true}))
		},
	}
}

// configuresNode reports whether an environment contains settings of kvnode besides insecure. The image itself sets the data
// directory, and Kubernetes describes a Service called kvnode with variables that look like settings.
func configuresNode(environ []string) bool {
	for _, v := range environ {
		name, _, _ := strings.Cut(v, "=")
		key, ours := strings.CutPrefix(name, "KVNODE_")
		if ours && name != insecureVariable && key != "DATA_DIR" && key != "PORT" && !strings.HasPrefix(key, "PORT_") && !strings.HasPrefix(key, "SERVICE_") {
			return true
		}
	}
	return false
}

// RunContainer runs a cluster whose data is below a directory, until a signal arrives or a process dies. If insecure is
// set, its node listens on all interfaces.
func (d *Commands) RunContainer(ctx context.Context, data string, insecure bool, settings devcluster.Settings) error {
	ctx, release := untilEndSignal(ctx)
	defer release()
	unlock, err := lockVolume(data)
	if err != nil {
		return err
	}
	defer unlock()
	if text := littleMemory(cgroup.Read().MemoryBytes); text != "" {
		d.Term.Say(text)
	}
	opts := d.options()
	opts.Together, opts.StopTimeout = true, containerStop
	opts.Insecure = insecure
	dir := filepath.Join(data, "cluster") // a volume may contain lost+found
	cluster, err := devcluster.Open(dir, opts)
	if errors.Is(err, devcluster.ErrNoCluster) {
		cluster, err = devcluster.Create(ctx, dir, settings, opts)
	}
	if err != nil {
		return explainVolume(data, err)
	}
	started, err := cluster.Start(ctx)
	if err == nil {
		err = cluster.WaitReady(ctx)
	}
	hasPlayground := false
	if err == nil {
		hasPlayground, err = d.addPlayground(ctx, cluster)
	}
	if err == nil {
		err = d.containerWelcome(data, hasPlayground, insecure)
	}
	if err == nil {
		err = cluster.Watch(ctx)
	}
	hurry, release := untilEndSignal(context.Background())
	defer release()
	if ctx.Err() != nil { // it was told to stop, maybe while it was starting
		err = nil
	}
	d.Term.Say("stopping")
	_, stopErr := cluster.Stop(hurry, started...)
	if err = errors.Join(err, stopErr); err == nil {
		d.Term.Sayf("stopped; the data is in %s", data)
	}
	return err
}

// nodeNeeds is the memory that a node needs under load.
const nodeNeeds = 512 << 20

// littleMemory returns a warning if a container has less memory than a node needs, else "". Such a node starts and
// serves a few requests, and then answers late or is killed without a message.
func littleMemory(bytes uint64) string {
	if bytes == 0 || bytes >= nodeNeeds {
		return ""
	}
	return fmt.Sprintf("warning: requests may time out, because a node needs %s of memory and this container may use %s: "+
		"give it more (docker run --memory 512m)", display.SizeText(nodeNeeds), display.SizeText(bytes))
}

// lockVolume makes this container the only one that uses a volume.
func lockVolume(data string) (unlock func(), _ error) {
	f, err := os.Open(data)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("the data directory %s does not exist: name another one with --data", data)
	}
	if err != nil {
		return nil, explainVolume(data, err)
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		f.Close()
		if errors.Is(err, syscall.EWOULDBLOCK) {
			return nil, fmt.Errorf("another container uses the data in %s: stop it first, or give this one a volume of its own", data)
		}
		return nil, fmt.Errorf("lock %s: %w", data, err)
	}
	return func() { f.Close() }, nil
}

// explainVolume says what to do if a volume belongs to another user.
func explainVolume(data string, err error) error {
	if !errors.Is(err, fs.ErrPermission) {
		return err
	}
	return fmt.Errorf("this container may not write to %s (%w): give the directory to user %d, or use a named volume (-v kvasir:%s)",
		data, err, os.Getuid(), data)
}

// containerWelcome says how to reach the node.
func (d *Commands) containerWelcome(data string, hasPlayground, insecure bool) error {
	name, err := os.Hostname() // in a container, by default the beginning of its ID
	if err != nil {
		name = "CONTAINER"
	}
	more := ""
	if hasPlayground {
		more = fmt.Sprintf("Counters, locks, transactions and watches work in the namespace %s:\n  docker exec %s kvctl incr clicks -n %[1]s\n",
			topology.PlaygroundNamespace, name)
	}
	outside := welcomeClosed
	if insecure {
		outside = welcomeInsecure
	}
	return d.Term.Print(display.Object{"endpoint", connect.DefaultEndpoint, "data", data}, func(w io.Writer) {
		fmt.Fprintf(w, `Kvasir is ready: one node with its orchestrator, to try it and to develop against it.

In the container:
  docker exec %[1]s kvctl put greeting hello
%[3]s
%[4]s

The data is in %[2]s; keep it in a volume (-v kvasir:%[2]s). There is one replica of each key. To run a
node of a larger cluster in the container, give it settings: docker run IMAGE /bin/kvnode --help
lists them.`, name, data, more, outside)
	})
}

// What the welcome says about clients outside the container.
const (
	welcomeClosed = `Published ports and other containers are refused, because the node has no TLS. To serve them, run
the container with the setting insecure, and publish its ports only on loopback:
  docker run -e KVNODE_INSECURE=on -p 127.0.0.1:7400:7400 ...`

	welcomeInsecure = `From the host, if the port is published (docker run -p 127.0.0.1:7400:7400 ...):
  kvctl --endpoints 127.0.0.1:7400 put greeting hello
In a browser, with -p 127.0.0.1:7401:7401 as well:
  http://127.0.0.1:7401/
The node is insecure: it has no TLS, and anyone who can reach a port can read and write everything.`
)
