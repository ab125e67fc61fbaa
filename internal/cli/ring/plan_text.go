package ring

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// share writes how much of all slots some are.
func (d *planDoc) share(n int) string { return fmt.Sprintf("%.1f%%", 100*float64(n)/float64(d.Slots)) }

func (d *planDoc) write(w io.Writer) {
	// Of the data, where that is what is placed by.
	weighs := d.weighs && d.Data != nil
	before := func(n placement.PlannedNode) float64 { return float64(n.Before) / float64(d.Slots) }
	after := func(n placement.PlannedNode) float64 { return float64(n.After) / float64(d.Slots) }
	headers := []string{"NODE", "ZONE", ">BEFORE", "", ">AFTER", ""}
	if weighs {
		before = func(n placement.PlannedNode) float64 { return float64(*n.BytesBefore) / float64(d.Data.Bytes) }
		after = func(n placement.PlannedNode) float64 { return float64(*n.BytesAfter) / float64(d.Data.Bytes) }
		headers = []string{"NODE", "ZONE", ">DATA BEFORE", "", ">AFTER", ""}
	}
	width := 24.0
	if d.Data != nil {
		headers = append(headers, ">DATA", ">THEN")
		width = 16
	}
	most := 0.0
	for _, n := range d.Nodes {
		most = max(most, before(n), after(n))
	}
	bar := func(part float64) string { return strings.Repeat("█", int(part/most*width+0.5)) }
	percent := func(part float64) string { return fmt.Sprintf("%.1f%%", 100*part) }
	tab := display.NewTable(headers...)
	for _, n := range d.Nodes {
		name := n.Name
		if !n.Exists {
			name += " (to be started)"
		}
		row := []any{name, n.Zone, percent(before(n)), bar(before(n)), percent(after(n)), bar(after(n))}
		if d.Data != nil {
			row = append(row, display.SizeText(*n.BytesBefore), display.SizeText(*n.BytesAfter))
		}
		tab.Add(row...)
	}
	tab.Write(w)
	d.writeZones(w)
	fmt.Fprintln(w)
	d.writeStatistics(w)
	d.writeSharing(w)
	if len(d.Moves) == 0 {
		fmt.Fprintf(w, "nothing would move: strategy %s, epoch %s\n", d.Strategy, topology.EpochString(d.Epoch))
	} else {
		share := d.share(len(d.Moves))
		if d.Data != nil {
			share = percent(float64(*d.Bytes) / float64(d.Data.Bytes))
		}
		fmt.Fprintf(w, "%d of %s would move, %s of the data, in %s: strategy %s, epoch %s\n",
			len(d.Moves), display.Plural(d.Slots, "slot"), share, display.Plural(d.Vnodes, "vnode"), d.Strategy, topology.EpochString(d.Epoch))
		d.writeCost(w)
	}
	d.writeStages(w)
	for _, n := range d.Leave {
		fmt.Fprintf(w, "%s, #%d, then leaves the cluster\n", n.Node, n.Incarnation)
	}
	d.writeViolations(w)
	display.Lines(w, d.unspread)
	if len(d.Forced) > 0 {
		fmt.Fprintf(w, "the nodes of %s cannot have the same share as the others, "+
			"because each vnode has its replicas in as many zones as possible\n", zonesText(d.Forced))
	}
}

// writeStatistics writes how even the ring is, for those who ask for it.
func (d *planDoc) writeStatistics(w io.Writer) {
	if !d.verbose {
		return
	}
	fmt.Fprintf(w, "of slots max/mean %.2f, then %.2f; standard deviation %.1f, then %.1f\n",
		d.Before.MaxOverMean, d.After.MaxOverMean, d.Before.Deviation, d.After.Deviation)
	if d.Data != nil {
		fmt.Fprintf(w, "of data max/mean %.2f, then %.2f; standard deviation %s, then %s\n", d.Data.Before.MaxOverMean, d.Data.After.MaxOverMean,
			display.SizeText(uint64(d.Data.Before.Deviation)), display.SizeText(uint64(d.Data.After.Deviation)))
	}
}

// writeSharing writes how many nodes share vnodes, before and after.
func (d *planDoc) writeSharing(w io.Writer) {
	for i, after := range d.SharingAfter {
		if i < len(d.SharingBefore) && d.SharingBefore[i] != after {
			fmt.Fprintln(w, "now: ", sharingText(d.SharingBefore[i]))
			fmt.Fprintln(w, "then:", sharingText(after))
		} else {
			fmt.Fprintln(w, sharingText(after))
		}
	}
}

func sharingText(s placement.Sharing) string {
	return fmt.Sprintf("with N=%d, %d of %s of nodes share a vnode, in %s",
		s.N, s.Pairs, display.Plural(s.PossiblePairs, "pair"), display.Plural(s.Sets, "replica set"))
}

func (d *planDoc) writeViolations(w io.Writer) {
	for _, v := range d.Violations {
		fmt.Fprintln(w, "warning:", v)
	}
	for _, v := range d.Mended {
		fmt.Fprintln(w, "better than now:", v)
	}
}

func zonesText(zones []string) string {
	if len(zones) == 1 {
		return "zone " + zones[0]
	}
	return "zones " + display.Enumeration(zones, "and")
}

// tooFewNodes says which namespace needs more nodes than would be left.
func tooFewNodes(t *topology.Topology, left int) error {
	most := slices.MaxFunc(t.Namespaces, func(a, b topology.Namespace) int { return a.Wide() - b.Wide() })
	if most.Wide() <= left { // the ring still has slots that no namespace uses any longer
		return terminal.Usagef("%s would be left with slots, and vnodes have %d: try again in a moment", display.Plural(left, "node"), len(t.Ring[0].Slots))
	}
	wider := widerThan(t, left)
	if i := slices.IndexFunc(wider, func(ns topology.Namespace) bool { return !t.HasAutomaticN(&ns) }); i >= 0 {
		most = wider[i]
	} else if left > 0 {
		return terminal.Usagef("%s would be left with slots, and namespace %s has N=%d: "+
			"add a node, take fewer away, or remove them with --fewer-replicas, which lowers N until the cluster grows again",
			display.Plural(left, "node"), most.Name, most.Wide())
	}
	return terminal.Usagef("%s would be left with slots, and namespace %s has N=%d: "+
		"add a node, take fewer away, or lower its N with kvctl namespace set %s --n %d",
		display.Plural(left, "node"), most.Name, most.Wide(), most.Name, max(left, 1))
}

// crowded says of which namespaces two replicas would share a zone in more vnodes than now, and of which in fewer.
func crowded(t *topology.Topology, p *placement.Plan) (worse, better []string) {
	for i := range t.Namespaces {
		ns := &t.Namespaces[i]
		c := p.Crowded[slices.IndexFunc(p.Crowded, func(c placement.Crowding) bool { return c.N == ns.N })]
		text := fmt.Sprintf("namespace %s, N=%d: two replicas would share a zone in %d of %s, now in %d",
			ns.Name, ns.N, c.After, display.Plural(len(t.Ring), "vnode"), c.Before)
		if c.Zones < ns.N {
			text += ": there would be nodes with slots in " + display.Plural(c.Zones, "zone")
		}
		switch {
		case c.After > c.Before:
			worse = append(worse, text)
		case c.After < c.Before:
			better = append(better, text)
		}
	}
	return worse, better
}

// writeZones writes what becomes of the zones, where there are several.
func (d *planDoc) writeZones(w io.Writer) {
	if len(d.Zones) < 2 {
		return
	}
	tab := display.NewTable("ZONE", ">NODES", ">THEN", ">BEFORE", ">AFTER")
	for _, z := range d.Zones {
		tab.Add(z.Zone, z.NodesBefore, z.NodesAfter, d.share(z.SlotsBefore), d.share(z.SlotsAfter))
	}
	tab.WriteBelow(w)
}

// writeCost writes about how much is copied, and how long that takes.
func (d *planDoc) writeCost(w io.Writer) {
	if d.Bytes == nil {
		fmt.Fprintln(w, "no node says how much it holds, so bytes and time are not known")
		return
	}
	fmt.Fprintf(w, "about %s would be copied, in about %s\n", display.SizeText(*d.Bytes), display.MillisText(*d.EstimatedMs))
}

// stageLines is how many lines stages take at most.
const stageLines = 20

// writeStages writes the stages, several on a line where there are many.
func (d *planDoc) writeStages(w io.Writer) {
	if len(d.Stages) == 0 {
		return
	}
	fmt.Fprintln(w)
	tab := display.NewTable("STAGE", ">MOVES", ">BYTES", ">MAX/MEAN", ">OF DATA")
	for lines := range slices.Chunk(d.Stages, (len(d.Stages)+stageLines-1)/stageLines) {
		first, last := lines[0], lines[len(lines)-1]
		name, moves, bytes := fmt.Sprint(first.Stage), 0, uint64(0)
		if len(lines) > 1 {
			name += fmt.Sprint("-", last.Stage)
		}
		for _, s := range lines {
			moves += s.Moves
			if s.Bytes != nil {
				bytes += *s.Bytes
			}
		}
		size, ofData := "-", "-"
		if first.Bytes != nil {
			size = display.SizeText(bytes)
		}
		if last.DataMaxOverMean != nil {
			ofData = fmt.Sprintf("%.2f", *last.DataMaxOverMean)
		}
		tab.Add(name, moves, size, fmt.Sprintf("%.2f", last.MaxOverMean), ofData)
	}
	tab.Write(w)
	ofVnode, most := map[int]int{}, 0
	for _, m := range d.Moves {
		ofVnode[m.Vnode]++
		most = max(most, ofVnode[m.Vnode])
	}
	moves := "one move"
	if most != 1 {
		moves = fmt.Sprintf("up to %d moves, one after the other", most)
	}
	fmt.Fprintf(w, "a stage's moves run side by side, at most %d into or out of a node; no slot moves twice;\na vnode has %s\n\n",
		clusterstate.MovesPerNode, moves)
}
