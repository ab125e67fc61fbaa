package capacity

import (
	"fmt"
	"strings"
	"time"
)

const (
	narrowest   = 40 // columns of a drawing
	sideColumns = 16 // of them are for the names of the rows and for what a full block stands for
	mostEvents  = 20 // decisions that a drawing lists
)

// Draw draws load, nodes and CPU over time, a row each, with a mark where nodes were added or
// removed, and lists the decisions below. It is width columns wide, at least 40.
func (r *Run) Draw(rules Rules, width int) string {
	width = max(width, narrowest)
	var b strings.Builder
	columns := make([]Step, width-sideColumns) // the most of the steps of each
	most := Step{}
	for c := range columns {
		from, to := c*len(r.Steps)/len(columns), (c+1)*len(r.Steps)/len(columns)
		for _, s := range r.Steps[from:max(to, from+1)] {
			at := &columns[c]
			at.Load, at.Nodes, at.CPU, at.Action = max(at.Load, s.Load), max(at.Nodes, s.Nodes), max(at.CPU, s.CPU), max(at.Action, s.Action)
		}
		most.Load, most.Nodes, most.CPU = max(most.Load, columns[c].Load), max(most.Nodes, columns[c].Nodes), max(most.CPU, columns[c].CPU)
	}
	row := func(name, most string, cell func(Step) rune) {
		cells := make([]rune, len(columns))
		for c := range cells {
			cells[c] = cell(columns[c])
		}
		fmt.Fprintln(&b, strings.TrimRight(fmt.Sprintf("%-6s%s %.9s", name, string(cells), most), " "))
	}
	block := func(part float64) rune { return []rune("▁▂▃▄▅▆▇█")[int(7*part+0.5)] }
	row("load", number(most.Load), func(s Step) rune { return block(s.Load / max(most.Load, 1e-9)) })
	row("nodes", number(float64(most.Nodes)), func(s Step) rune { return block(float64(s.Nodes) / float64(most.Nodes)) })
	row("cpu", percent(most.CPU), func(s Step) rune { return block(s.CPU / max(most.CPU, 1e-9)) })
	row("", "", func(s Step) rune { return marks[s.Action] })
	first, last := r.Steps[0].AtMillis, r.Steps[len(r.Steps)-1].AtMillis
	fmt.Fprintf(&b, "%14s%*s\n\n", clock(first), len(columns)-8, clock(last))
	for i, e := range r.Events {
		if i == mostEvents {
			fmt.Fprintf(&b, "… and %s\n", count(len(r.Events)-i, "further decision", "", ""))
			break
		}
		wrap(&b, width, "%s %c %d → %d  %s", clock(e.AtMillis), marks[e.Action], e.Before, e.After, e.Why)
	}
	if len(r.Events) == 0 {
		b.WriteString("nothing was decided\n")
	}
	s := r.Summary
	wrap(&b, width, "\n%s (%s), %s (%s); %d to %s", count(s.Ups, "scale-up", "", ""), nodes(s.Launched), count(s.Downs, "scale-down", "", ""), nodes(s.Drained), s.LeastNodes, nodes(s.MostNodes))
	wrap(&b, width, "above target for %s of %s; most CPU %s, fullest disk %s; %s node hours",
		span(time.Duration(s.AboveMillis)*time.Millisecond), span(time.Duration(last-first)*time.Millisecond), percent(s.MaxCPU), percent(s.MaxDisk), number(s.NodeHours))
	wrap(&b, width, "rules: %s", rules)
	return b.String()
}

// marks are those of decisions.
var marks = map[Action]rune{None: ' ', Up: '▲', Down: '▼'}

// wrap writes text in lines of at most width columns.
func wrap(b *strings.Builder, width int, format string, args ...any) {
	line := []rune(fmt.Sprintf(format, args...))
	for len(line) > width {
		at := width
		for line[at] != ' ' {
			at--
		}
		fmt.Fprintln(b, string(line[:at]))
		line = append([]rune("   "), line[at:]...)
	}
	fmt.Fprintln(b, string(line))
}

// clock writes a time since the start as hours, minutes and seconds.
func clock(millis int64) string {
	s := millis / 1000
	return fmt.Sprintf("%02d:%02d:%02d", s/3600, s/60%60, s%60)
}
