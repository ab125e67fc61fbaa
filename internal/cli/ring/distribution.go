package ring

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

func Distribution(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use:   "distribution",
		Short: "Show how evenly vnodes and data are distributed over nodes",
		Long: `Shows for each data node its number of slots, about how many records and bytes it stores (including
deleted records), and how many operations it coordinates per second. The nodes report these figures
themselves. A vnode that repair has not read yet counts with its compressed size on disk.

max/mean compares the fullest node with the mean of all nodes that have slots: 1.00 is perfectly
even.

The last lines count the pairs of nodes that share a vnode, out of all pairs that the zones allow.
With N=3, some keys lose their quorum if both nodes of such a pair fail.`,
		Example: "  kvctl ring distribution\n  kvctl ring distribution -o json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			t, err := cluster.FormedTopology(cmd.Context())
			if err != nil {
				return err
			}
			uses, failed, err := nodeUses(cmd.Context(), cluster, t)
			if err != nil {
				return err
			}
			for _, why := range failed {
				term.Warn("%s", why)
			}
			doc, write := describeDistribution(t, uses)
			return term.Print(doc, write)
		},
	}
}

// describeDistribution returns how slots, and the data in them, are distributed over the data nodes, for programs and for
// people. Spares, which have no slots, do not count for the mean.
func describeDistribution(t *topology.Topology, uses ringUse) (doc display.Object, write func(io.Writer)) {
	counts, sum, most := t.SlotCounts(quorum.MaxN), 0, 0
	for _, n := range counts {
		sum, most = sum+n, max(most, n)
	}
	nodes := slices.DeleteFunc(slices.Clone(t.Nodes), func(n topology.Node) bool { return n.Role != topology.Data })
	slices.SortStableFunc(nodes, func(a, b topology.Node) int {
		return cmp.Or(display.CompareNames(a.Where(), b.Where()), display.CompareNames(a.Name, b.Name))
	})
	tab := display.NewTable("NODE", "ZONE", ">SLOTS", ">SHARE", ">RECORDS", ">DATA", ">OPS/S", "")
	var ofSlots, ofRecords, ofBytes, ofOperations []float64 // of the nodes with slots
	docs := topology.Convert(nodes, func(n topology.Node) display.Object {
		slots, bar := counts[n.Incarnation], "spare"
		share := float64(slots) / float64(sum)
		if slots > 0 {
			bar = strings.Repeat("█", int(float64(slots)/float64(most)*terminal.BarWidth+0.5))
			ofSlots = append(ofSlots, float64(slots))
		}
		doc := display.Object{"node", n.Name, "incarnation", n.Incarnation, "zone", n.Zone, "region,omitempty", n.Region, "slots", slots, "share", share}
		u := uses[n.Incarnation]
		if u == nil {
			tab.Add(n.Name, n.Where(), slots, fmt.Sprintf("%.1f%%", share*100), "-", "-", "-", bar)
			return append(doc, "records", nil, "bytes", nil, "operations_per_second", nil)
		}
		if slots > 0 {
			ofRecords, ofBytes = append(ofRecords, float64(u.records)), append(ofBytes, float64(u.bytes))
			ofOperations = append(ofOperations, u.perSecond)
		}
		tab.Add(n.Name, n.Where(), slots, fmt.Sprintf("%.1f%%", share*100), display.CountText(u.records), display.SizeText(u.bytes), display.RateText(u.perSecond), bar)
		return append(doc, "records", u.records, "bytes", u.bytes, "operations_per_second", display.Number(u.perSecond))
	})
	mean := float64(sum) / float64(len(counts))
	ratio, records, bytes, operations := float64(most)/mean, maxOverMean(ofRecords), maxOverMean(ofBytes), maxOverMean(ofOperations)
	sharing := placement.SharingOf(placement.Of(t), placement.Members(t), placement.Uses(t)...)
	doc = display.Object{
		"nodes", docs, "slots", sum, "max", most, "mean", mean, "max_over_mean", ratio, "imbalance", display.Object{
			"slots", maxOverMean(ofSlots), "records", records, "bytes", bytes, "operations_per_second", operations,
		},
		"sharing", sharing,
	}
	return doc, func(w io.Writer) {
		tab.Write(w)
		fmt.Fprintf(w, "\n%s, mean %.1f, max %d, max/mean %.2f\n", display.Plural(sum, "slot"), mean, most, ratio)
		var also []string
		for _, m := range []struct {
			name string
			is   *float64
		}{{"records", records}, {"data", bytes}, {"operations", operations}} {
			if m.is != nil {
				also = append(also, fmt.Sprintf("of %s %.2f", m.name, *m.is))
			}
		}
		if len(also) > 0 {
			fmt.Fprintf(w, "max/mean %s\n", strings.Join(also, ", "))
		}
		for _, s := range sharing {
			fmt.Fprintln(w, sharingText(s))
		}
		if slices.ContainsFunc(sharing, placement.Sharing.Scattered) {
			fmt.Fprintln(w, "fewer sets would serve more requests and survive more failures: see kvctl ring plan --strategy copysets")
		}
	}
}

// maxOverMean is null if no node reported a measure, or if all have nothing.
func maxOverMean(all []float64) *float64 {
	sum, most := 0.0, 0.0
	for _, x := range all {
		sum, most = sum+x, max(most, x)
	}
	ratio := most * float64(len(all)) / sum
	if !(sum > 0) || math.IsInf(ratio, 0) || math.IsNaN(ratio) {
		return nil
	}
	return &ratio
}
