package ring

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/operation"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// writePlan writes a plan to a file that is not there yet.
func writePlan(path string, d *planDoc) error {
	b, err := json.MarshalIndent(d, "", "  ")
	if err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o644)
	if err != nil {
		return fmt.Errorf("write the plan: %w", err)
	}
	_, err = f.Write(append(b, '\n'))
	return errors.Join(err, f.Close())
}

// readPlan reads what writePlan or -o json has written; "-" is stdin.
func readPlan(term *terminal.Terminal, path string) (*planDoc, error) {
	in := term.Stdin
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return nil, fmt.Errorf("read the plan: %w", err)
		}
		defer f.Close()
		in = f
	}
	d := &planDoc{}
	dec := json.NewDecoder(in)
	dec.DisallowUnknownFields()
	if err := dec.Decode(d); err != nil {
		return nil, terminal.Usagef("%s does not contain a plan: %w", path, err)
	}
	if _, err := dec.Token(); !errors.Is(err, io.EOF) {
		return nil, terminal.Usagef("%s contains more than a plan", path)
	}
	if d.Format != planFormat {
		return nil, terminal.Usagef("%s is a plan of format %d, and this kvctl reads format %d: make the plan again", path, d.Format, planFormat)
	}
	return d, nil
}

// writeNext says how to carry out a plan.
func (d *planDoc) writeNext(w io.Writer, file string) {
	switch missing := d.missing(); {
	case len(d.Moves) == 0:
	case missing != "":
		fmt.Fprintf(w, "start %s first (kvctl dev add, or kvnode with the cluster's orchestrators), then plan again\n", missing)
	case file != "":
		fmt.Fprintf(w, "apply the plan with: kvctl ring apply %s --wait\n", file)
	default:
		fmt.Fprintln(w, "nothing was changed: to apply the plan, run kvctl ring apply with the same flags")
	}
}

// missing names the nodes that a plan needs and that are still to be started.
func (d *planDoc) missing() string {
	var out []string
	for _, n := range d.Nodes {
		if !n.Exists {
			out = append(out, n.Name)
		}
	}
	return strings.Join(out, ", ")
}

// operation is the plan as the control plane takes it.
func (d *planDoc) operation() (*topologyv1.Operation, error) {
	if missing := d.missing(); missing != "" {
		return nil, terminal.Usagef("the plan needs nodes that do not exist yet (%s): "+
			"start them (kvctl dev add, or kvnode with the cluster's orchestrators), then plan again", missing)
	}
	op := &topologyv1.Operation{Kind: d.Kind, Title: d.Title}
	for _, m := range d.Moves {
		if m.From == nil {
			return nil, terminal.Usagef("this plan only shows where replicas would be, and cannot be applied: " +
				"to change N, use kvctl namespace set")
		}
		op.Moves = append(op.Moves, &topologyv1.Move{
			Vnode: uint32(m.Vnode), Slot: uint32(m.Slot), From: m.From.Incarnation, To: m.To.Incarnation,
		})
	}
	for _, n := range d.Leave {
		op.Remove = append(op.Remove, n.Incarnation)
	}
	return op, nil
}

// addApplyFlags adds the flags of every command that starts an operation, and returns the command.
func addApplyFlags(term *terminal.Terminal, cmd *cobra.Command, wait *bool) *cobra.Command {
	term.AddYes(cmd).Flags().BoolVar(wait, "wait", false, operation.WaitWords)
	return cmd
}

func Apply(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	r := planRequest{kind: "apply"}
	var wait bool
	cmd := &cobra.Command{
		Use:   "apply [PLAN]",
		Short: "Move data between nodes as planned, without downtime",
		Long: `Moves data between nodes as planned in a file that kvctl ring plan wrote (- is stdin). Without a
file, the command takes the flags of kvctl ring plan, and shows the plan first. Reads and writes
continue during the moves, and any orchestrator can continue the moves.

A plan is valid only for the epoch (the version of the topology) in which it was made. If the ring
or a namespace has changed since then, the plan is refused with exit code 5.

Only one operation runs at a time: see kvctl operation.`,
		Example: `  kvctl ring apply plan.json --wait
  kvctl ring apply --add 1
  kvctl ring apply --remove node1 --yes -o json`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return planAndStart(cmd.Context(), term, cluster, r, wait)
			}
			if slices.ContainsFunc([]string{"add", "remove", "replace", "strategy", "zone"}, cmd.Flags().Changed) {
				return terminal.Usagef("a plan file cannot be combined with --add, --remove, --replace, --strategy or --zone")
			}
			d, err := readPlan(term, args[0])
			if err != nil {
				return err
			}
			t, err := cluster.FormedTopology(cmd.Context())
			if err != nil {
				return err
			}
			if d.Cluster != t.ClusterID {
				return kverror.Errorf(codes.Aborted, "WRONG_CLUSTER",
					"the plan was made for cluster %s, and this is cluster %s: make a plan for this one", d.Cluster, t.ClusterID)
			}
			op, err := startOperation(cmd.Context(), cluster, d)
			if err != nil {
				return err
			}
			return operation.Print(cmd.Context(), term, cluster, op, wait)
		},
	}
	r.addFlags(cmd)
	r.addFewerReplicasFlag(cmd)
	return addApplyFlags(term, cmd, &wait)
}

// startOperation asks the orchestrators to begin a plan.
func startOperation(ctx context.Context, cluster *connect.Connection, d *planDoc) (*topologyv1.Operation, error) {
	op, err := d.operation()
	if err != nil {
		return nil, err
	}
	resp, err := cluster.Leader().StartOperation(ctx, &adminv1.StartOperationRequest{Epoch: d.Epoch, Operation: op})
	return resp.GetOperation(), err
}

// maxReplans bounds how often a plan is made again because the topology has changed
// since it was made.
const maxReplans = 5

// planAndStart plans a change, shows the plan, asks whether to carry it out, and starts it. If the
// topology changes in between, it makes a new plan for the same request without asking again.
func planAndStart(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, r planRequest, wait bool) error {
	var uses ringUse
	for try := 0; ; try++ {
		t, err := cluster.FormedTopology(ctx)
		if err != nil {
			return err
		}
		if try == 0 {
			if uses, _, err = nodeUses(ctx, cluster, t); err != nil {
				return err
			}
		}
		d, err := planRing(t, r, uses)
		if few, ok := errors.AsType[tooFewNodesError](err); ok && !r.lowered && r.mayLower(ctx, cluster, t, few.left) {
			if err := r.lowerN(ctx, term, cluster, t, few.left); err != nil {
				return err
			}
			r.lowered = true
			return planAndStart(ctx, term, cluster, r, wait)
		}
		if err != nil {
			return err
		}
		if len(d.Moves) == 0 && len(d.Leave) == 0 {
			term.Warn("nothing needs to move")
			return nil
		}
		if try == 0 && !r.lowered {
			if _, err := d.operation(); err != nil {
				return err
			}
			if term.Format == terminal.OutputTable {
				d.write(term.Stderr)
			}
			if err := term.Confirm(r.question(d)); err != nil {
				return err
			}
		}
		op, err := startOperation(ctx, cluster, d)
		if e, ok := errors.AsType[*kverror.Error](err); ok && e.Reason == topology.ReasonEpochChanged && try < maxReplans {
			continue
		}
		if err != nil {
			return err
		}
		return operation.Print(ctx, term, cluster, op, wait)
	}
}

func NodeDecommission(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	r := planRequest{kind: "decommission", leave: true}
	var wait bool
	cmd := &cobra.Command{
		Use: "decommission NODE", Short: "Move a node's data to the other nodes, and remove the node",
		Long: `Moves all data of a node evenly to the other nodes, and then removes the node from the cluster. If
the node is dead, its replicas are rebuilt from the other replicas. The node can join again only
with an empty data directory.

A reporting node leaves once other reporting nodes have its copies in sync. If you remove the last
reporting node, the copies are deleted.`,
		Example: "  kvctl node decommission node3 --wait",
		RunE: func(cmd *cobra.Command, args []string) error {
			r.remove = args
			return planAndStart(cmd.Context(), term, cluster, r, wait)
		},
	}
	r.addFewerReplicasFlag(cmd)
	return addApplyFlags(term, cmd, &wait)
}

func NodeReplace(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var wait bool
	cmd := &cobra.Command{
		Use: "replace OLD [NEW]", Short: "Replace a node by a spare",
		Long: `Moves all data of a node to a spare, which is a node that holds no data yet, and then removes the
old node from the cluster. Name the two nodes as OLD NEW or as OLD=NEW. If the old node is dead, its
replicas are rebuilt from the other replicas.`,
		Example: "  kvctl dev add\n  kvctl node replace node2 node4 --wait\n  kvctl node replace node2=node4",
		RunE: func(cmd *cobra.Command, args []string) error {
			pair := strings.Join(args, "=")
			if strings.Count(pair, "=") != 1 {
				return terminal.Usagef("%q: want OLD NEW, or OLD=NEW", strings.Join(args, " "))
			}
			return planAndStart(cmd.Context(), term, cluster, planRequest{kind: "replace", replace: pair, leave: true}, wait)
		},
	}
	return addApplyFlags(term, cmd, &wait)
}
