package cli

import (
	"context"
	"errors"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/view"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func healthCommand(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var wait bool
	cmd := &cobra.Command{
		Use:   "health",
		Short: "Check whether every key can be read and written, and the cluster can be changed",
		Long: `Checks whether reads and writes of every key succeed now, with the default quorums of the key's
namespace, and whether the orchestrators can change the cluster. The exit code is 0 if both are
true, and 4 otherwise. The command works even if no orchestrator is running.

The result is based on what the nodes report: whether they are up, can reach each other, and have
free disk space, a correct clock and all their records.

  ok           every key can be read and written
  degraded     every key can be read and written, but for example a node is down, a namespace
               has yet to grow to three replicas, or the cluster cannot be changed
  unavailable  some keys cannot be read or written

The output names the nodes that have a problem. It also names nodes that hold no data yet, with the
command that gives them data. Namespaces with the same result share a line.

The output also has these warnings, which do not affect the exit code:

  - other machines can connect to a process without TLS
  - scheduled backups fail or are overdue
  - a cluster with TLS does not enforce permissions
  - a certificate or token expires soon
  - requests are slow or aborted
  - a namespace is near its limits, or full
  - a partition or a shard is near its size limit, or near what one CPU core can do`,
		Example: `  kvctl health
  kvctl health && kvctl put greeting hello
  kvctl health -o json`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if wait {
				awaitHealth(cmd.Context(), cluster)
			}
			return checkHealth(cmd.Context(), term, cluster)
		},
	}
	cmd.Flags().BoolVar(&wait, "wait", false, "first wait up to 45 s for the result ok, as after a start")
	return cmd
}

// healthWait is how long --wait waits.
const healthWait = 45 * time.Second

// awaitHealth returns when the cluster is ok, or after healthWait. It waits through errors, because a cluster that is starting may
// not listen yet, or not know its users. The check that follows reports an error that has remained.
func awaitHealth(ctx context.Context, cluster *connect.Connection) {
	ctx, cancel := context.WithTimeout(ctx, healthWait)
	defer cancel()
	for {
		v, err := fetchHealth(ctx, cluster)
		if err == nil && v.Assess().Status == view.HealthOK {
			return
		}
		if _, isUsage := errors.AsType[terminal.UsageError](err); isUsage {
			return
		}
		if !terminal.Sleep(ctx, time.Second) {
			return
		}
	}
}

// fetchHealth returns the state of the cluster, with what each node says now.
func fetchHealth(ctx context.Context, cluster *connect.Connection) (*view.Cluster, error) {
	v, err := connect.FetchSettled(ctx, cluster)
	if err != nil {
		return nil, err
	}
	return v, connect.AskNodes(ctx, cluster, v.All())
}

func checkHealth(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection) error {
	v, err := fetchHealth(ctx, cluster)
	if err != nil {
		return err
	}
	d := v.Assess()
	d.BackupProblems = backupProblems(ctx, cluster, v)
	at, err := cluster.Resolve()
	if err != nil {
		return err
	}
	d.AccessUnchecked = at.TLS.CA != "" && v.Topology.Settings.Access != topology.AccessOn
	if err := term.Print(d, func(w io.Writer) { d.Write(w, term.StdoutIsTerminal) }); err != nil {
		return err
	}
	switch {
	case d.Status == view.HealthUnavailable:
	case len(d.ControlProblems) > 0:
		return terminal.ExitCodeError(terminal.ExitUnavailable) // the output says why
	default:
		return nil
	}
	if err := view.CheckFormed(v.Topology); err != nil {
		e := kverror.AsError(err)
		return kverror.Errorf(codes.Unavailable, e.Reason, "%s", e.Message)
	}
	return kverror.Errorf(codes.Unavailable, kverror.ReasonNotEnoughReplicas, "%s", strings.Join(d.Failures(), "; "))
}

// backupProblems says what is wrong with the regular backups, as far as the orchestrators' leader answers.
func backupProblems(ctx context.Context, c *connect.Connection, v *view.Cluster) []string {
	if v.Topology.Settings.Backup.Target != "" && v.Controlled {
		if resp, err := c.Leader().ListOperations(ctx, &adminv1.ListOperationsRequest{}); err == nil {
			return view.BackupProblems(v.Topology, resp.GetBackup(), time.Now())
		}
	}
	return []string{}
}
