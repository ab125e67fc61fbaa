package recovery

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	"github.com/kvasirdb/kvasir/internal/sys/atomicfile"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// recoverFlags are the flags of recover.
type recoverFlags struct {
	Options
	vnodes []uint
	file   string
	dryRun bool
}

func Recover(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var f recoverFlags
	cmd := &cobra.Command{
		Use:   "recover",
		Short: "Recover from the loss of most orchestrators, or of too many replicas",
		Long: `Recreates the orchestrators when a majority of them is permanently lost, with their disks. The nodes
keep serving reads and writes in the meantime.

The command asks all nodes for their topology, which says which nodes hold which keys. It refuses to
continue if a majority of the orchestrators answers, or if a node is missing that may know a later
topology. Then it seals the nodes, so that they ignore the lost orchestrators if those come back.
Finally it writes a recovery file with the newest topology, which begins a new generation of the
cluster. Start the new orchestrators with that file, each with an empty data_dir:

  kvorch --config FILE --recover RECOVERY-FILE
  kvctl dev start orch1 --recover RECOVERY-FILE     (for a development cluster)

The nodes look for the new orchestrators at the addresses of the old ones, and at --orchestrators.
Use the file for only one set of orchestrators. If the command is interrupted, run it again with the
same flags to continue.

--accept-loss is for vnodes (ranges of the ring) that have too few replicas left to be rebuilt. The
cluster gives up the nodes that are down, with their disks, and refills the vnodes from the
remaining replicas. Acknowledged writes may be lost: kvctl events --subject loss lists what may be
affected. --accept-loss works while the orchestrators are running, and also together with the
recovery of lost orchestrators.`,
		Example: `  kvctl recover --dry-run
  kvctl recover
  kvctl recover --without node3 --file recovery.json --yes
  kvctl recover --orchestrators 10.0.0.7:7390,10.0.0.8:7390,10.0.0.9:7390
  kvctl recover --accept-loss --dry-run
  kvctl recover --accept-loss --vnode 17`,
		RunE: func(cmd *cobra.Command, _ []string) error { return recoverCluster(cmd.Context(), term, cluster, f) },
	}
	l := cmd.Flags()
	l.StringSliceVar(&f.Without, "without", nil, "nodes that are permanently lost, or may be left behind: the recovery does not wait for them")
	l.StringSliceVar(&f.Orchestrators, "orchestrators", nil,
		"host:port of the new orchestrators, if they are not at the addresses of the old ones")
	l.BoolVar(&f.AcceptLoss, "accept-loss", false, "give up nodes that are down if vnodes cannot be rebuilt without them; acknowledged writes may be lost")
	l.UintSliceVar(&f.vnodes, "vnode", nil, "with --accept-loss: only for these vnodes (default: all that cannot be rebuilt)")
	l.BoolVar(&f.TakeOver, "take-over", false,
		"start over, and abandon an earlier recovery, whose file can then no longer be used")
	l.StringVar(&f.file, "file", "", "recovery file to write (default: kvasir-recovery-gN.json in this directory, for generation N)")
	l.BoolVar(&f.dryRun, "dry-run", false, "only show what was found and what would be done")
	return term.AddYes(cmd)
}

// recoverDoc is a recovery as a document.
type recoverDoc struct {
	Cluster       string           `json:"cluster"`
	Recovery      string           `json:"recovery"`
	Generation    uint64           `json:"generation"`
	Resumed       bool             `json:"resumed"`
	Epoch         string           `json:"epoch"`
	NewestAt      string           `json:"newest_at"`
	Nodes         []display.Object `json:"nodes"`
	Without       []string         `json:"without"`
	Orchestrators []display.Object `json:"orchestrators"`
	Loss          *view.LossDoc    `json:"loss"`
	File          string           `json:"file"`
	Done          bool             `json:"done"`

	refusal              *kverror.Error
	nodes, orchestrators *display.Table
}

// recoverCluster starts a new generation of orchestrators, or has running ones give up what is lost.
func recoverCluster(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, f recoverFlags) error {
	if len(f.vnodes) > 0 && !f.AcceptLoss {
		return terminal.Usagef("--vnode needs --accept-loss")
	}
	for _, o := range f.Orchestrators {
		if err := rpc.CheckAddress(o, true); err != nil {
			return terminal.Usagef("--orchestrators: %w", err)
		}
	}
	at, err := cluster.Resolve()
	if err != nil {
		return err
	}
	if f.Transport, err = cluster.Transport(at); err != nil {
		return err
	}
	f.Endpoints, f.Timeout, f.By, f.Now = at.Endpoints, cluster.Timeout, operator(), time.Now().UnixMilli()
	v, err := Inspect(ctx, f.Options)
	if err != nil {
		return err
	}
	if e := v.Refusal(); f.AcceptLoss && e != nil && e.Reason == "ORCHESTRATORS_ANSWER" {
		if len(f.Without) > 0 || len(f.Orchestrators) > 0 || f.TakeOver || f.file != "" {
			return terminal.Usagef("--accept-loss can only be combined with --vnode while the orchestrators are running")
		}
		return acceptLoss(ctx, term, cluster, f)
	}
	lost := v.Loss().Vnodes
	if len(f.vnodes) > 0 && slices.ContainsFunc(lost, func(vnode uint32) bool { return !slices.Contains(f.vnodes, uint(vnode)) }) {
		return terminal.Usagef("--vnode leaves out some of the %d vnodes that a recovery of the orchestrators must give up: "+
			"start more nodes, or give up all of them without --vnode", len(lost))
	}
	d := newRecoverDoc(v, f)
	switch {
	case f.dryRun:
		err = term.Print(d, d.write)
	case term.Format == terminal.OutputTable:
		d.write(term.Stderr)
	}
	if err == nil && d.refusal != nil {
		err = d.refusal
	}
	if err != nil || f.dryRun {
		return err
	}
	if err := term.Confirm(fmt.Sprintf("Do you want to seal the nodes and begin generation %d?", d.Generation)); err != nil {
		return err
	}
	s, err := v.Recover(ctx)
	if err != nil {
		return err
	}
	b, err := clusterstate.EncodeRecovery(s)
	if err == nil {
		err = atomicfile.Write(d.File, b, 0o600)
	}
	if err != nil {
		return fmt.Errorf("cannot write the recovery file; the nodes are sealed already: run the command again with another --file: %w", err)
	}
	d.Done, d.Epoch = true, topology.EpochString(s.Topology.Epoch)
	return term.Print(d, d.writeNext)
}

// operator says who runs kvctl.
func operator() string {
	name, host := "somebody", "this machine"
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	if h, err := os.Hostname(); err == nil {
		host = h
	}
	return name + "@" + host
}

func newRecoverDoc(v *View, f recoverFlags) *recoverDoc {
	d := &recoverDoc{
		Cluster: v.Newest.ClusterID, Recovery: v.Seal.GetRecovery(), Generation: v.Seal.GetGeneration(), Resumed: v.Resumed,
		Epoch: topology.EpochString(v.Newest.Epoch), NewestAt: v.NewestAt, File: f.file, refusal: v.Refusal(),
		Without: topology.Convert(v.Without, func(n *topology.Node) string { return n.Name }),
		nodes:   display.NewTable("NODE", ">#", "EPOCH", ""), orchestrators: display.NewTable("ORCHESTRATOR", "ADDRESS", ""),
	}
	nodes := slices.Clone(v.Newest.Nodes)
	slices.SortFunc(nodes, func(a, b topology.Node) int { return display.CompareNames(a.Name, b.Name) })
	d.Nodes = topology.Convert(nodes, func(n topology.Node) display.Object {
		got, answers := v.Answers[n.Incarnation]
		epoch, sealedFor, what := "", "", ""
		if answers {
			epoch, sealedFor = topology.EpochString(got.Topology.Epoch), got.State.GetSeal().GetRecovery()
		}
		switch {
		case slices.Contains(d.Without, n.Name):
			what = "is left behind"
		case !answers:
			what = "does not answer"
		case sealedFor != "":
			what = "sealed for " + sealedFor
		}
		d.nodes.Add(n.Name, n.Incarnation, epoch, what)
		return display.Object{"name", n.Name, "incarnation", n.Incarnation, "answers", answers, "epoch", epoch, "sealed_for", sealedFor}
	})
	d.Orchestrators = topology.Convert(v.Orchestrators, func(o Orchestrator) display.Object {
		d.orchestrators.Add(o.Name, o.Address, o.What)
		return display.Object{"name", o.Name, "address", o.Address, "answers", o.There, "what", o.What}
	})
	d.File = cmp.Or(d.File, fmt.Sprintf("kvasir-recovery-g%d.json", d.Generation))
	if path, err := filepath.Abs(d.File); err == nil {
		d.File = path
	}
	if l := v.Loss(); f.AcceptLoss && len(l.Vnodes) > 0 {
		d.Loss = view.NewLossDoc(l)
	}
	return d
}

func (d *recoverDoc) write(w io.Writer) {
	fmt.Fprintf(w, "cluster %s, newest epoch %s (from %s)\n\n", d.Cluster, d.Epoch, d.NewestAt)
	d.nodes.Write(w)
	fmt.Fprintln(w)
	d.orchestrators.Write(w)
	fmt.Fprintln(w)
	if d.Loss != nil {
		d.Loss.Write(w)
	}
	switch {
	case d.refusal != nil:
	case d.Resumed:
		fmt.Fprintf(w, "recovery %s continues generation %d: it seals the nodes, and writes %s\n", d.Recovery, d.Generation, d.File)
	default:
		fmt.Fprintf(w, "recovery %s begins generation %d: it seals the nodes, and writes %s\n", d.Recovery, d.Generation, d.File)
	}
}

func (d *recoverDoc) writeNext(w io.Writer) {
	fmt.Fprintf(w, `The nodes are sealed: they continue to serve, and wait for the orchestrators of generation %[1]d.
Start these now, each with an empty data_dir and this file. Use it for one set of orchestrators
only:

  kvorch --config CONFIG --recover %[2]s
  kvctl dev start orch1 --recover %[2]s     (for a development cluster)

Then check the result with: kvctl cluster status
`, d.Generation, d.File)
}

// acceptLoss has running orchestrators give up what is lost.
func acceptLoss(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, f recoverFlags) error {
	r := &adminv1.AcceptLossRequest{DryRun: true, Vnodes: topology.Convert(f.vnodes, func(v uint) uint32 { return uint32(v) })}
	found, err := cluster.Leader().AcceptLoss(ctx, r)
	if err != nil {
		return err
	}
	d := view.NewLossDoc(clusterstate.LossFromProto(found.GetLoss()))
	if len(d.Nodes) == 0 {
		term.Warn("nothing needs to be given up: enough replicas of every vnode are alive")
		return term.Print(d, func(io.Writer) {})
	}
	if f.dryRun {
		return term.Print(d, d.Write)
	}
	if term.Format == terminal.OutputTable {
		d.Write(term.Stderr)
	}
	if err := term.Confirm(fmt.Sprintf("Do you want to give up %s and what is on their disks? This cannot be undone.",
		strings.Join(d.Nodes, ", "))); err != nil {
		return err
	}
	r.DryRun, r.Epoch = false, found.GetEpoch()
	done, err := cluster.Leader().AcceptLoss(ctx, r)
	if err != nil {
		return err
	}
	d = view.NewLossDoc(clusterstate.LossFromProto(done.GetLoss()))
	return term.Print(d, func(w io.Writer) {
		d.Write(w)
		fmt.Fprintf(w, "in epoch %s; the vnodes are refilled from the remaining replicas: "+
			"see kvctl operation ls and kvctl cluster status\n", d.Epoch)
	})
}
