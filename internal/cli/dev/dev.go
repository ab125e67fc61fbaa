// Package dev has the commands that run a cluster of real processes on this machine.
package dev

import (
	"context"
	"errors"
	"fmt"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/habits"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// Commands are kvctl dev and its subcommands.
type Commands struct {
	Term   *terminal.Terminal
	Config connect.ConfigDir
	// Context is the value of --context.
	Context *string
	Getenv  func(string) string
	// BinDir is the directory of kvctl, kvnode and kvorch.
	BinDir string
	// data is the value of --data.
	data string
}

// devFlags are the flags of dev itself.
type devFlags struct {
	devcluster.Settings
	detach bool
}

func (d *Commands) Command() *cobra.Command {
	var f devFlags
	cmd := &cobra.Command{
		Use: "dev", SuggestionsMinimumDistance: 2,
		Short: "Run a development cluster on this machine",
		Long: `Starts a cluster of kvorch and kvnode processes on 127.0.0.1. These two executables must be in the
same directory as kvctl. Without --detach, the command runs until Ctrl-C, and reports processes that
crash.

The directory --data holds the configuration, data and logs of the cluster. If the directory already
holds a cluster, that cluster is started again, with its data, its settings and the nodes that were
added.

A new cluster has three namespaces:

  default     a plain namespace, for puts and gets
  redis       database 0 for Redis clients
  playground  for counters, locks, transactions and watches: it is conditional and has a feed.
              Redis clients select it as database 15

While the cluster runs, it has a context (see kvctl context), which becomes the current context. The
context is named dev, or dev-BASE, such as dev-8400, for a cluster that runs beside another one.

BASE is the value of --port. Node i serves clients at port BASE+10(i-1). Its admin HTTP port is one
higher, its gossip port two, its Redis port four, and its port for HTTP clients five. The ports for
Redis clients in Sentinel mode are three and six higher, and that for cluster mode seven.
Orchestrator j uses four ports, beginning at BASE-10j.

Without --data, the subcommands use the cluster of the current context, or else the cluster that was
started last.`,
		Example: `  kvctl dev                           three nodes, one orchestrator
  kvctl dev --nodes 5 --detach        five nodes in three zones, in the background
  kvctl dev --data /tmp/b --port 8400 a second cluster beside the first one
  kvctl dev --reporting 1 --detach    with a node that answers reports
  kvctl dev --autonomy --detach       a cluster that replaces dead nodes, and scales itself
  kvctl dev --secure                  with TLS, users and permissions
  kvctl dev --regions eu,us,ap        one cluster over three regions; see also --delay
  kvctl dev --link                    two linked clusters
  kvctl dev kill node2                what a crash looks like
  kvctl dev stop`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				return habits.Help(cmd, args)
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			return devError(d.run(cmd, f))
		},
	}
	cmd.PersistentFlags().StringVar(&d.data, "data", "",
		"directory of the cluster (default: kvasir-dev in the user's cache directory; for subcommands, the directory of the current context)")
	l := cmd.Flags()
	l.IntVar(&f.Nodes, "nodes", 3, "number of data nodes")
	l.IntVar(&f.Orchestrators, "orchestrators", 1, "number of orchestrators: 1, 3 or 5")
	l.IntVar(&f.Reporting, "reporting", 0,
		fmt.Sprintf("number of reporting nodes, 0 to %d; they are named report1, report2 and so on", devcluster.MaxReporting))
	l.IntVar(&f.Zones, "zones", 0,
		"number of zones that the nodes are spread over, named z1, z2 and so on (default: 3, or the number of nodes if that is less)")
	l.IntVar(&f.Port, "port", 7400, "first port of node1; the other ports follow from it")
	l.BoolVar(&f.Autonomy, "autonomy", false,
		"let the orchestrators replace dead nodes and scale the cluster, by launching and stopping kvnode processes")
	l.Float64Var(&f.CPULimit, "cpu-limit", 0, "CPU cores that count as 100% utilization of a node (default: all; with --autonomy, all cores divided by the maximum number of nodes)")
	l.StringVar(&f.Database0, "database-0", "", "name of the namespace that Redis clients use as database 0 (default: redis)")
	l.BoolVar(&f.Playground, "playground", true, "give a new cluster the namespace playground")
	l.BoolVar(&f.Secure, "secure", false,
		"encrypt all connections with newly created certificates, and enforce permissions; you are the user admin")
	l.BoolVar(&f.Encrypt, "encrypt", false, "encrypt the data directories with a new key, which is kept in the file encryption.key of the cluster's directory")
	l.StringVar(&f.Regions, "regions", "", "regions that the cluster is spread over, such as eu,us,ap; each gets 3 nodes unless --nodes is given")
	l.BoolVar(&f.Link, "link", false, "start a second cluster 200 ports higher, and link the namespace default of the two clusters")
	l.Var(terminal.DurationFlag(&f.Delay, 0, 0), "delay", "round-trip time between two regions, or over the link, such as 40ms")
	l.BoolVar(&f.detach, "detach", false, "return when the cluster is ready, and leave it running")
	cmd.AddCommand(d.processCommands()...)
	cmd.AddCommand(d.networkCommands()...)
	return cmd
}

// untilEndSignal returns a context that ends with a signal that ends a command in the foreground. The processes
// of the cluster do not get these signals from the terminal.
func untilEndSignal(ctx context.Context) (context.Context, context.CancelFunc) {
	return signal.NotifyContext(ctx, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
}

// run starts the cluster, unless it is running already, and stays with it unless --detach is given.
func (d *Commands) run(cmd *cobra.Command, f devFlags) error {
	ctx, release := untilEndSignal(cmd.Context())
	defer release()
	cluster, err := d.openOrCreate(ctx, cmd.Flags().Changed, f)
	if err != nil {
		return err
	}
	if err := d.Config.RememberDev(cluster.Dir()); err != nil {
		return err
	}
	status, err := cluster.Status()
	if err != nil {
		return err
	}
	if slices.ContainsFunc(status, func(s devcluster.Status) bool { return s.State != devcluster.Stopped }) {
		return d.alreadyRunning(cluster)
	}
	started, err := cluster.Start(ctx)
	if err == nil && len(started) == 0 { // another kvctl was faster
		return d.alreadyRunning(cluster)
	}
	name, partner, hasPlayground := "", "", false
	if err == nil {
		name, hasPlayground, err = d.complete(ctx, cluster, started, true)
	}
	if err == nil && cluster.Settings().Link {
		partner, err = d.startPartner(ctx, cluster, name)
	}
	if err == nil {
		err = d.welcome(cluster, name, partner, f.detach, hasPlayground)
	}
	if err != nil {
		return d.stopStarted(ctx, cluster, started, err)
	}
	if f.detach {
		return nil
	}
	return d.supervise(ctx, cluster)
}

// complete waits for a cluster that is starting, gives it what a new one needs, and returns its context. use is that of saveContext.
func (d *Commands) complete(ctx context.Context, cluster *devcluster.Cluster, started []string, use bool) (name string, hasPlayground bool, err error) {
	d.Term.Sayf("starting %s in %s", strings.Join(started, ", "), cluster.Dir())
	if err = cluster.WaitReady(ctx); err == nil {
		err = addAdministrator(ctx, cluster)
	}
	if err == nil {
		hasPlayground, err = d.addPlayground(ctx, cluster)
	}
	if err == nil {
		name, err = d.saveContext(cluster, use)
	}
	return name, hasPlayground, err
}

// openOrCreate returns the cluster in the directory that --data names, and creates one if there is none.
func (d *Commands) openOrCreate(ctx context.Context, changed func(flag string) bool, f devFlags) (*devcluster.Cluster, error) {
	dir, err := connect.DevDir(d.Getenv, d.data)
	if err != nil {
		return nil, err
	}
	cluster, err := devcluster.Open(dir, d.options())
	if err == nil {
		return cluster, checkDevFlags(cluster, changed, f)
	}
	if !errors.Is(err, devcluster.ErrNoCluster) {
		return nil, err
	}
	if regions := f.RegionNames(); len(regions) > 0 && !changed("nodes") {
		f.Nodes = devcluster.NodesPerRegion * len(regions)
	}
	if !changed("zones") {
		f.Zones = devcluster.DefaultZones(f.Nodes)
	}
	if err := f.Settings.Validate(); err != nil {
		return nil, terminal.UsageError{Err: err}
	}
	return devcluster.Create(ctx, dir, f.Settings, d.options())
}

// checkDevFlags refuses flags that contradict the settings that an existing cluster was created with.
func checkDevFlags(cluster *devcluster.Cluster, changed func(flag string) bool, f devFlags) error {
	status, err := cluster.Status()
	if err != nil {
		return err
	}
	nodes := 0
	for _, s := range status {
		if s.Role == devcluster.RoleData && !s.Removed {
			nodes++
		}
	}
	have := cluster.Settings()
	var wrong []string
	for _, flag := range []struct {
		name        string
		given, have any
	}{
		{"nodes", f.Nodes, have.Nodes}, {"orchestrators", f.Orchestrators, have.Orchestrators}, {"reporting", f.Reporting, have.Reporting},
		{"zones", f.Zones, have.Zones}, {"port", f.Port, have.Port}, {"autonomy", f.Autonomy, have.Autonomy},
		{"cpu-limit", f.CPULimit, have.CPULimit}, {"secure", f.Secure, have.Secure}, {"database-0", f.Database0, have.Database0},
		{"playground", f.Playground, have.Playground}, {"regions", f.Regions, have.Regions}, {"link", f.Link, have.Link}, {"delay", f.Delay, have.Delay},
		{"encrypt", f.Encrypt, have.Encrypt},
	} {
		// The present number of nodes is right as well: the same command must keep working after kvctl dev add.
		if changed(flag.name) && flag.given != flag.have && (flag.name != "nodes" || f.Nodes != nodes) {
			wrong = append(wrong, fmt.Sprintf("--%s=%v", flag.name, flag.given))
		}
	}
	if len(wrong) == 0 {
		return nil
	}
	what, err := cluster.Describe()
	if err != nil {
		return err
	}
	add := ""
	if changed("nodes") && f.Nodes > nodes {
		add = ", or add nodes to it with `kvctl dev add`"
	}
	return terminal.Usagef(otherSettings, cluster.Dir(), strings.Join(wrong, " and "), what, add)
}

const otherSettings = "the cluster in %s was created with other settings than %s (it has %s): " +
	"leave these flags out to start it as it is%s; " +
	"a new cluster needs another directory, with --data"

// stopStarted stops what a failed start has started, and returns why it failed.
func (d *Commands) stopStarted(ctx context.Context, cluster *devcluster.Cluster, started []string, why error) error {
	if ctx.Err() != nil {
		why = errors.New("interrupted before the cluster was ready")
	}
	if len(started) == 0 {
		return why
	}
	hurry, release := untilEndSignal(context.Background())
	defer release()
	d.Term.Sayf("stopping %s", strings.Join(started, ", "))
	_, err := d.stopAll(hurry, cluster, started...)
	return errors.Join(why, err)
}

// supervise stays with the cluster until a signal arrives, and stops it then.
func (d *Commands) supervise(ctx context.Context, cluster *devcluster.Cluster) error {
	err := cluster.Watch(ctx)
	// This comes before anything else, so that a second signal does not end this process too early.
	hurry, release := untilEndSignal(context.Background())
	defer release()
	if errors.Is(err, devcluster.ErrStopped) {
		d.Term.Sayf("the cluster was stopped by another kvctl; its data is in %s", cluster.Dir())
		return nil
	}
	if err != nil {
		d.Term.Sayf("stopping, because %s can no longer be read", cluster.Dir())
		_, stopErr := cluster.StopChildren(hurry)
		return errors.Join(err, stopErr)
	}
	d.Term.Say("stopping the nodes, then the orchestrators (Ctrl-C again kills them)")
	if _, err := d.stopAll(hurry, cluster); err != nil {
		return err
	}
	d.Term.Sayf("stopped; the data is in %s, and `%s dev` with the same directory starts the cluster again", cluster.Dir(), d.invocation())
	return nil
}

func (d *Commands) options() devcluster.Options {
	return devcluster.Options{BinDir: d.BinDir, Notice: d.Term.Say}
}

// open returns the cluster that --data names, else the one that kvctl talks to, else the one that was started last.
func (d *Commands) open() (*devcluster.Cluster, error) {
	dir, err := d.Config.DevOf(*d.Context), error(nil)
	switch {
	case d.data != "":
		dir, err = filepath.Abs(d.data)
	case dir == "" && *d.Context != "":
		return nil, terminal.Usagef("--context %s does not lead to a development cluster of this machine: "+
			"see kvctl context ls, or name the cluster's directory with --data", *d.Context)
	case dir == "":
		dir, err = d.Config.LastDev()
	}
	if err != nil {
		return nil, err
	}
	return devcluster.Open(dir, d.options())
}

// devError gives errors the codes that scripts rely on.
func devError(err error) error {
	var unknown *devcluster.UnknownNameError
	var notReady *devcluster.StartError
	switch {
	case err == nil:
		return nil
	case errors.As(err, &unknown):
		return kverror.Errorf(codes.NotFound, "PROCESS_NOT_FOUND", "%s", err).
			With("names", strings.Join(unknown.Names, ",")).With("known", strings.Join(unknown.Known, ","))
	case errors.Is(err, devcluster.ErrNoCluster):
		return kverror.Errorf(codes.NotFound, "NO_DEV_CLUSTER", "%s: start one with `kvctl dev`", err)
	case errors.As(err, &notReady) && !notReady.Exited:
		return kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "%s", err).
			With("name", notReady.Name).With("log", notReady.LogPath)
	}
	return err
}
