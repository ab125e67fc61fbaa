package dev

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
)

// devAction does something with a cluster or its processes.
type devAction func(ctx context.Context, c *devcluster.Cluster, names []string) error

// processCommands returns the subcommands of dev.
func (d *Commands) processCommands() []*cobra.Command {
	signalled := func(done string, signal func(*devcluster.Cluster, context.Context, ...string) error) devAction {
		return func(ctx context.Context, c *devcluster.Cluster, names []string) error {
			if err := signal(c, ctx, names...); err != nil {
				return err
			}
			d.Term.Sayf("%s %s", done, strings.Join(names, ", "))
			return nil
		}
	}
	return []*cobra.Command{
		d.on(&cobra.Command{
			Use: "status", Short: "Show the processes of the cluster",
			Long: `Shows for every process whether it is running, paused or stopped, its process ID, and its addresses:
CLIENT for kvctl, the Go client and gRPC; ADMIN for the console and metrics; HTTP for curl and the
other client libraries; REDIS for Redis clients; SENTINEL for Redis clients in Sentinel mode; and
CLUSTER for Redis clients in cluster mode.`,
			Example: "  kvctl dev status\n  kvctl dev status -o json",
		}, func(_ context.Context, c *devcluster.Cluster, _ []string) error { return d.printStatus(c) }),
		d.on(&cobra.Command{
			Use: "stop", Short: "Stop all processes",
			Long: `Stops the nodes, then the orchestrators, with SIGTERM. Processes that take longer than 15 s are
killed. Data and settings remain, and kvctl dev starts the cluster again. The context of the cluster
is removed.`,
			Example: `  kvctl dev stop`,
		}, d.stop),
		d.add(),
		d.container(),
		d.on(&cobra.Command{
			Use: "kill NAME...", Args: someProcess, Short: "Kill processes with SIGKILL",
			Long: `Kills processes at once, as in a crash: they can neither flush their buffers nor notify the other
processes. Start them again with kvctl dev start.`,
			Example: "  kvctl dev kill node2\n  kvctl dev kill node1 node2 orch1",
		}, signalled("killed", (*devcluster.Cluster).Kill)),
		d.on(&cobra.Command{
			Use: "pause NAME...", Args: someProcess, Short: "Pause processes with SIGSTOP",
			Long: `Pauses processes, and leaves their connections open. To the other processes they look like
overloaded nodes, or like nodes behind a broken network. Resume them with kvctl dev resume.`,
			Example: `  kvctl dev pause node3`,
		}, signalled("paused", (*devcluster.Cluster).Pause)),
		d.on(&cobra.Command{
			Use: "resume NAME...", Args: someProcess, Short: "Continue paused processes",
			Long: `Continues paused processes with SIGCONT.`, Example: `  kvctl dev resume node3`,
		}, signalled("resumed", (*devcluster.Cluster).Resume)),
		d.start(),
	}
}

// on completes a command that does something with the cluster or its processes.
func (d *Commands) on(cmd *cobra.Command, do devAction) *cobra.Command {
	cmd.RunE = func(cmd *cobra.Command, names []string) error {
		cluster, err := d.open()
		if err == nil {
			err = do(cmd.Context(), cluster, names)
		}
		return devError(err)
	}
	return cmd
}

// someProcess requires the name of a process.
func someProcess(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return terminal.Usagef("%s needs the NAME of a process, such as node2 or orch1: list them with kvctl dev status", cmd.CommandPath())
	}
	return nil
}

func (d *Commands) stop(ctx context.Context, c *devcluster.Cluster, _ []string) error {
	stopped, err := d.stopAll(ctx, c)
	switch {
	case err != nil:
		return err
	case len(stopped) == 0:
		d.Term.Sayf("nothing is running in %s", c.Dir())
	default:
		d.Term.Sayf("stopped %s; the data is in %s", strings.Join(stopped, ", "), c.Dir())
	}
	return nil
}

func (d *Commands) start() *cobra.Command {
	var wipe bool
	var recovery string
	cmd := d.on(&cobra.Command{
		Use: "start NAME...", Args: someProcess, Short: "Start stopped processes",
		Long: `Starts stopped processes in the background with their existing data, and waits until they are ready.
A process that is not ready in time keeps running.

A node that was removed from the cluster, for example because it was down for longer than the
setting replace_after, can join again only with --wipe.`,
		Example: `  kvctl dev start node2
  kvctl dev start node2 --wipe
  kvctl dev start orch1 orch2 orch3
  kvctl dev start orch1 --recover kvasir-recovery-g1.json`,
	}, func(ctx context.Context, c *devcluster.Cluster, names []string) error {
		if wipe {
			if err := c.Wipe(ctx, names...); err != nil {
				return err
			}
		}
		if recovery != "" {
			if err := c.Recover(recovery); err != nil {
				return err
			}
		}
		started, err := c.Start(ctx, names...)
		if err != nil || len(started) == 0 {
			return err
		}
		if err := c.WaitReady(ctx, started...); err != nil {
			return err
		}
		d.Term.Sayf("started %s", strings.Join(started, ", "))
		return d.updateContext(c)
	})
	cmd.Flags().BoolVar(&wipe, "wipe", false, "stop the node, delete its data directory, and start it as a new node")
	cmd.Flags().StringVar(&recovery, "recover", "",
		"file written by kvctl recover, to start orchestrators of a new generation; their data directories must be empty")
	return cmd
}

func (d *Commands) add() *cobra.Command {
	var zone string
	var reporting bool
	cmd := d.on(&cobra.Command{
		Use: "add", Short: "Add and start another node",
		Long: `Adds a data node with the next free number, and starts it in the background. The new node is a
spare: it coordinates requests, but holds no data until you give it some with kvctl ring apply.

With --reporting, the command adds a reporting node. That node keeps copies of the namespaces that
have a reporting policy (see kvctl namespace set --reporting).`,
		Example: "  kvctl dev add\n  kvctl dev add --zone z2\n  kvctl dev add --reporting",
	}, func(ctx context.Context, c *devcluster.Cluster, _ []string) error {
		add, becomes := c.AddNode, "a spare: it coordinates requests and holds no data"
		if reporting {
			add, becomes = c.AddReportingNode, "a reporting node"
		}
		name, err := add(ctx, zone)
		if err != nil {
			return err
		}
		if _, err := c.Start(ctx, name); err != nil {
			return err
		}
		if err := c.WaitReady(ctx, name); err != nil {
			return err
		}
		if err := d.updateContext(c); err != nil {
			return err
		}
		d.Term.Sayf("added %s as %s", name, becomes)
		return d.printStatus(c, name)
	})
	cmd.Flags().StringVar(&zone, "zone", "", "zone of the node (default: the zones of the cluster in turn)")
	cmd.Flags().BoolVar(&reporting, "reporting", false, "add a node that answers reports")
	return cmd
}

// updateContext brings the context up to date after processes were started. Without a home directory there is
// none.
func (d *Commands) updateContext(c *devcluster.Cluster) error {
	if d.Config == "" {
		return nil
	}
	_, err := d.saveContext(c, false)
	return err
}
