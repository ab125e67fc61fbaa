package nodes

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func RepairStatus(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var vnodes bool
	cmd := &cobra.Command{
		Use:   "status [NODE]",
		Short: "Show the progress of repair",
		Long: `Shows the progress of repair on all nodes, or on the given node. In one round, a node compares each
vnode that it is responsible for with the other replicas.

The figures count from the start of the node's process. SENT and RECEIVED are the records that
replicas were missing. READ is the number of bytes that were read for the comparison. ROT is how
often damaged data (bit rot) was found on the node's disk. DIRTY counts the vnodes whose hints were
lost, which are compared first.`,
		Example: `  kvctl repair status
  kvctl repair status node2 --vnodes
  kvctl repair status -o json`,
		RunE: func(cmd *cobra.Command, args []string) error {
			ask := func(ctx context.Context, cc *grpc.ClientConn) (*adminv1.GetRepairStatusResponse, error) {
				return adminv1.NewRepairServiceClient(cc).GetRepairStatus(ctx, &adminv1.GetRepairStatusRequest{Vnodes: vnodes})
			}
			_, nodes, err := connect.AskEach(cmd.Context(), term, cluster, args, ask)
			if err != nil {
				return err
			}
			sums := display.NewTable("NODE", "REPAIR", ">ROUNDS", ">LAST", ">TOOK", ">READ", ">SENT", ">RECEIVED", ">DIRTY", "SCRUB", ">ROT")
			each := display.NewTable("NODE", "NAMESPACE", ">VNODE", "STATE", ">AGE", ">RECORDS", ">REPAIRED", "REASON")
			docs := topology.Convert(nodes, func(n connect.Answered[*adminv1.GetRepairStatusResponse]) display.Object {
				return describeRepair(n.Name, n.Answer, sums, each)
			})
			return term.Print(docs, func(w io.Writer) {
				sums.Write(w)
				if vnodes {
					fmt.Fprintln(w)
					each.Write(w)
				}
			})
		},
	}
	cmd.Flags().BoolVar(&vnodes, "vnodes", false, "also show each vnode")
	return cmd
}

func RepairStart(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var scrub bool
	cmd := &cobra.Command{
		Use:   "start [NODE]",
		Short: "Resume repair, and start a round now",
		Long: `Resumes repair if it is paused, and starts a round at once, without the usual pauses between vnodes.
The command applies to all nodes, or to the given node. With --scrub, the nodes also read all data
on their disks to find bit rot, which they otherwise do once a week.`,
		Example: "  kvctl repair start\n  kvctl repair start node2 --scrub",
		RunE: func(cmd *cobra.Command, args []string) error {
			done := "begins a round"
			if scrub {
				done = "begins a round and a scrub"
			}
			return steerRepair(cmd.Context(), term, cluster, args, done, func(ctx context.Context, c adminv1.RepairServiceClient) error {
				_, err := c.StartRepair(ctx, &adminv1.StartRepairRequest{Scrub: scrub})
				return err
			})
		},
	}
	cmd.Flags().BoolVar(&scrub, "scrub", false, "also read all data on disk, to find bit rot")
	return cmd
}

func RepairPause(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use:   "pause [NODE]",
		Short: "Pause repair until kvctl repair start",
		Long: `Pauses repair on all nodes, or on the given node, until kvctl repair start or until the node's
process restarts. Deleted records stay on disk during the pause.`,
		Example: "  kvctl repair pause node2",
		RunE: func(cmd *cobra.Command, args []string) error {
			return steerRepair(cmd.Context(), term, cluster, args, "pauses", func(ctx context.Context, c adminv1.RepairServiceClient) error {
				_, err := c.PauseRepair(ctx, &adminv1.PauseRepairRequest{})
				return err
			})
		},
	}
}

func steerRepair(
	ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, name []string, done string,
	steer func(context.Context, adminv1.RepairServiceClient) error,
) error {
	_, nodes, err := connect.AskEach(ctx, term, cluster, name, func(ctx context.Context, cc *grpc.ClientConn) (struct{}, error) {
		err := steer(ctx, adminv1.NewRepairServiceClient(cc))
		if e := kverror.AsError(err); e != nil && (e.TimedOut() || e.Reason == kverror.ReasonLinkBroken) {
			err = kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown,
				"outcome unknown: the node did not answer, so the change may or may not have been made. Look at kvctl repair status")
		}
		return struct{}{}, err
	})
	if err != nil {
		return err
	}
	docs := topology.Convert(nodes, func(n connect.Answered[struct{}]) display.Object {
		return display.Object{"node", n.Name, "repair", done}
	})
	return term.Print(docs, func(w io.Writer) {
		for _, n := range nodes {
			fmt.Fprintf(w, "%s %s\n", n.Name, done)
		}
	})
}

// describeRepair returns the progress of a node's repair as a document, and adds it to two tables: one of nodes and one of
// vnodes.
func describeRepair(node string, r *adminv1.GetRepairStatusResponse, sums, each *display.Table) display.Object {
	state, scrub := "runs", fmt.Sprintf("%d done", r.GetScrubRounds())
	if r.GetPaused() {
		state = "paused"
	}
	if r.GetScrubProgress() > 0 {
		scrub = display.PercentText(r.GetScrubProgress())
	}
	var ageMs, tookMs *uint64 // null until the first round has ended
	last, took := "-", "-"
	if r.GetRounds() > 0 {
		ageMs, tookMs = new(r.GetLastRoundAgeMs()), new(r.GetLastRoundTookMs())
		last, took = display.MillisText(*ageMs)+" ago", display.MillisText(*tookMs)
	}
	sums.Add(node, state, r.GetRounds(), last, took, display.SizeText(r.GetBytesRead()), display.CountText(r.GetRecordsSent()),
		display.CountText(r.GetRecordsReceived()),
		r.GetDirtyVnodes(), scrub, r.GetCorruptions())
	return display.Object{
		"node", node, "paused", r.GetPaused(), "rounds", r.GetRounds(), "last_round_age_ms", ageMs, "last_round_took_ms", tookMs,
		"bytes_read", r.GetBytesRead(), "records_sent", r.GetRecordsSent(), "records_received", r.GetRecordsReceived(),
		"dirty_vnodes", r.GetDirtyVnodes(), "scrub_rounds", r.GetScrubRounds(), "scrub_bytes", r.GetScrubBytes(),
		"scrub_progress", r.GetScrubProgress(), "corruptions", r.GetCorruptions(),
		"vnodes,omitempty", topology.Convert(r.GetVnodes(), func(v *adminv1.VnodeRepair) display.Object { return describeVnodeRepair(node, v, each) }),
	}
}

func describeVnodeRepair(node string, v *adminv1.VnodeRepair, each *display.Table) display.Object {
	state, age := strings.ToLower(strings.TrimPrefix(v.GetState().String(), "STATE_")), display.MillisText(v.GetAgeMs())
	shown := state
	if state == "waiting" { // it has not been compared yet
		age = "-"
	}
	if v.GetDirty() {
		shown += ", dirty"
	}
	each.Add(node, v.GetNamespace(), v.GetVnode(), shown, age, display.CountText(v.GetRecords()), display.CountText(v.GetDifferences()), v.GetReason())
	return display.Object{
		"namespace", v.GetNamespace(), "vnode", v.GetVnode(), "state", state, "reason,omitempty", v.GetReason(), "age_ms", v.GetAgeMs(),
		"records", v.GetRecords(), "differences", v.GetDifferences(), "dirty", v.GetDirty(), "certified_at", display.TimestampDoc(v.GetCertificate()),
	}
}
