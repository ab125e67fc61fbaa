package nodes

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/operation"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// OrchestratorHelp is the help of kvctl orchestrator.
const OrchestratorHelp = `Orchestrators (kvorch) monitor the nodes, and decide which nodes hold which keys. They store no
records. These commands show and change the set of orchestrators, without downtime. A majority of
the orchestrators must be running. Nodes learn the new set automatically.

To change the address of an orchestrator, you need no command: change its own entry in its setting
peers, and restart it with its data directory.`

// leaderPatience is how long a command repeats a change while the orchestrators have no leader. The change itself causes an election.
const leaderPatience = 30 * time.Second

func OrchestratorLs(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Short: "List the orchestrators", Example: "  kvctl orchestrator ls",
		Long: "Lists the orchestrators with their addresses. One that is joining does not vote yet.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			v, err := connect.FetchSettled(cmd.Context(), cluster)
			if err != nil {
				return err
			}
			tab, docs := display.NewTable("ORCHESTRATOR", "ADDRESS", "STATE"), []display.Object{}
			for _, o := range v.Orchestrators {
				address, state := addressOf(v, o.GetName()), "does not answer"
				if o.GetReachable() {
					state = orchestratorState(o)
				}
				tab.Add(o.GetName(), address, state)
				docs = append(docs, append(orchestratorDoc(o), "address", address))
			}
			return term.PrintList(docs, tab, "no orchestrators")
		},
	}
}

func OrchestratorAdd(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use: "add ADDRESS", Short: "Add an orchestrator",
		Long: `Adds the orchestrator that is running at a gRPC address. Start the orchestrator first, with an empty
data directory and the setting join_existing: true. It becomes a voter once it has caught up, and
the command waits for that.

To go from one orchestrator to three, add two. An even number tolerates no more failures than the
odd number below it.`,
		Example: "  kvctl orchestrator add kv2:7390",
		RunE: func(cmd *cobra.Command, args []string) error {
			name, err := addOrchestrator(cmd.Context(), term, cluster, args[0], "")
			if err != nil {
				return err
			}
			return printMembers(cmd.Context(), term, cluster, fmt.Sprintf("%s was added.", name))
		},
	}
}

func OrchestratorRemove(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return term.AddYes(&cobra.Command{
		Use: "remove NAME", Short: "Remove an orchestrator",
		Long: `Removes an orchestrator, whether it is running or not. This is refused unless a majority of the
others is running. Afterwards, stop the orchestrator and delete its data directory.`,
		Example: "  kvctl orchestrator remove orch3",
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := term.Confirm(fmt.Sprintf("Remove orchestrator %s?", args[0])); err != nil {
				return err
			}
			if err := removeOrchestrator(cmd.Context(), cluster, args[0]); err != nil {
				return err
			}
			return printMembers(cmd.Context(), term, cluster, fmt.Sprintf("%s was removed: stop it, and delete its data directory.", args[0]))
		},
	})
}

func OrchestratorReplace(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return term.AddYes(&cobra.Command{
		Use: "replace NAME ADDRESS", Short: "Replace an orchestrator by a new one",
		Long: `Adds the orchestrator that runs at a gRPC address, waits until it votes, and then removes the named
one, which may be down. Start the new one first, with another name, an empty data directory and the
setting join_existing: true. If the command is interrupted, run it again.`,
		Example: "  kvctl orchestrator replace orch1 kv4:7390",
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, old := cmd.Context(), args[0]
			if err := term.Confirm(fmt.Sprintf("Replace orchestrator %s by the one at %s?", old, args[1])); err != nil {
				return err
			}
			name, err := addOrchestrator(ctx, term, cluster, args[1], old)
			if err != nil {
				return err
			}
			if err := removeOrchestrator(ctx, cluster, old); err != nil {
				return err
			}
			return printMembers(ctx, term, cluster, fmt.Sprintf("%s has replaced %s: stop %[2]s, and delete its data directory.", name, old))
		},
	})
}

// orchestratorState returns the role in Raft of an orchestrator that answers.
func orchestratorState(o *adminv1.ObservedOrchestrator) string {
	if o.GetJoining() {
		return "joining"
	}
	return o.GetStatus().GetRaftState()
}

// addressOf returns the address of an orchestrator, or "" if it has not registered yet.
func addressOf(v *view.Cluster, name string) string {
	for _, o := range v.Topology.Orchestrators {
		if o.Name == name {
			return o.Address
		}
	}
	return ""
}

// acrossElections repeats a change until a leader has answered it. repeated is set if an earlier attempt may have made the change.
func acrossElections(ctx context.Context, change func(repeated bool) error) error {
	for began, repeated := time.Now(), false; ; {
		err := change(repeated)
		if err == nil {
			return nil
		}
		reason := kverror.AsError(err).Reason
		repeated = repeated || reason == kverror.ReasonOutcomeUnknown
		again := reason == kverror.ReasonNoLeader || reason == kverror.ReasonOutcomeUnknown
		if !again || time.Since(began) > leaderPatience || !terminal.Sleep(ctx, operation.FollowEvery) {
			return err
		}
	}
}

// checkVersion fetches the cluster's state. It refuses a change here already, because processes of the previous release do not know the
// request, and would not say why.
func checkVersion(ctx context.Context, cluster *connect.Connection) (*view.Cluster, error) {
	v, err := connect.Fetch(ctx, cluster)
	if err != nil {
		return nil, err
	}
	return v, v.Topology.CheckMembership()
}

// addOrchestrator adds the orchestrator at an address, waits until it votes, and returns its name.
func addOrchestrator(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, address, replaces string) (name string, _ error) {
	if err := rpc.CheckAddress(address, true); err != nil {
		return "", terminal.Usagef("%w: give the gRPC address of the new orchestrator, such as kv4:7390", err)
	}
	if _, err := checkVersion(ctx, cluster); err != nil {
		return "", err
	}
	err := acrossElections(ctx, func(bool) error {
		resp, err := cluster.Leader().AddOrchestrator(ctx, &adminv1.AddOrchestratorRequest{ClusterId: cluster.ClusterID, Address: address, Replaces: replaces})
		name = resp.GetName()
		return err
	})
	if err != nil {
		return "", err
	}
	return name, term.Follow(ctx, operation.FollowEvery, time.Now(), func() (string, error) {
		v, err := connect.Fetch(ctx, cluster)
		if err != nil {
			return operation.WaitingForOrchestrators(ctx, err)
		}
		i := slices.IndexFunc(v.Orchestrators, func(o *adminv1.ObservedOrchestrator) bool { return o.GetName() == name })
		switch {
		case !v.Controlled:
			return "waiting for the orchestrators", nil
		case i < 0:
			return "", kverror.Errorf(codes.Aborted, "UNKNOWN_ORCHESTRATOR", "orchestrator %s was removed before it had caught up", name)
		case v.Orchestrators[i].GetJoining():
			return fmt.Sprintf("waiting until %s has caught up: it and the other orchestrators must reach each other's raft_address", name), nil
		}
		return "", nil
	})
}

func removeOrchestrator(ctx context.Context, cluster *connect.Connection, name string) error {
	v, err := checkVersion(ctx, cluster)
	if err != nil {
		return err
	}
	err = acrossElections(ctx, func(repeated bool) error {
		_, err := cluster.Leader().RemoveOrchestrator(ctx, &adminv1.RemoveOrchestratorRequest{ClusterId: cluster.ClusterID, Name: name})
		if err != nil && repeated && kverror.AsError(err).Code == codes.NotFound {
			return nil
		}
		return err
	})
	if err == nil {
		cluster.ForgetEndpoint(addressOf(v, name))
	}
	return err
}

// printMembers prints what a command has done, and the orchestrators that the cluster has now.
func printMembers(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, done string) error {
	v, err := connect.FetchSettled(ctx, cluster)
	if err != nil {
		return err
	}
	names := topology.Convert(v.Orchestrators, (*adminv1.ObservedOrchestrator).GetName)
	if len(names)%2 == 0 {
		term.Warn("%d orchestrators tolerate no more failures than %d: add or remove one", len(names), len(names)-1)
	}
	return term.Print(display.Object{"orchestrators", names}, func(w io.Writer) {
		fmt.Fprintf(w, "%s\nOrchestrators: %s\n", done, strings.Join(names, ", "))
	})
}
