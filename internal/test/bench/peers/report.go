package main

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
)

// report prints a table for each workload, and what the systems promise. Tables are in Markdown, which people can
// also read as text.
func (h *harness) report(w io.Writer) {
	fmt.Fprintf(w, "\n%d records, %s, runs of %v; medians of %d rounds, each with new servers.\n",
		h.records, h.loads[0], h.duration, h.settings.rounds)
	var versions []string
	for _, k := range h.kinds {
		versions = append(versions, k.name+" "+h.versions[k.name])
	}
	fmt.Fprintf(w, "%s.\nFlushes are those of the disk %s, from all programs. Before the first server started, the machine had %s.\n",
		strings.Join(versions, ", "), h.disk.name, h.others)
	for _, letter := range h.workloads {
		fmt.Fprintf(w, "\nWorkload %s:\n\n", strings.ToUpper(letter))
		h.workloadTable(letter, h.loads[0]).write(w)
		if letter == "u" || isConditional(letter) {
			for _, l := range h.loads[1:] {
				fmt.Fprintf(w, "\n%s:\n\n", l)
				h.workloadTable(letter, l).write(w)
			}
		} else if len(h.loads) > 1 {
			fmt.Fprintf(w, "\nWorkload %s with other loads, operations/s and kvasir's ratio:\n\n", strings.ToUpper(letter))
			h.loadTable(letter).write(w)
		}
	}
	fmt.Fprintf(w, "\nWhat the systems promise:\n\n")
	h.guaranteeTable().write(w)
	if len(h.troubles) > 0 {
		fmt.Fprintf(w, "\nProblems:\n")
		for _, t := range h.troubles {
			fmt.Fprintf(w, "- %s\n", t)
		}
	}
}

func (l load) String() string {
	return fmt.Sprintf("%d threads, values of %d bytes", l.Threads, l.ValueBytes)
}

// of returns the runs of a system with a workload and a load.
func (h *harness) of(system, workload string, l load) []result {
	var out []result
	for _, r := range h.results {
		if r.System == system && r.Workload == workload && r.load == l {
			out = append(out, r)
		}
	}
	return out
}

func (h *harness) workloadTable(letter string, l load) *table {
	t := &table{rows: [][]string{{
		"", "operations/s", "lowest–highest", "kvasir's ratio", "read p50 ms", "read p99", "write p50 ms", "write p99",
		"server CPU µs/op", "memory MiB", "of a replica", "idle", "flushes/s",
	}}}
	kvasirs := medianOf(h.of(kvasirKind.name, letter, l), perSecond)
	for _, k := range h.kinds {
		runs := h.of(k.name, letter, l)
		if len(runs) == 0 {
			t.rows = append(t.rows, []string{k.name, "none"})
			continue
		}
		median := func(of func(result) float64) float64 { return medianOf(runs, of) }
		slowest := slices.MinFunc(runs, func(a, b result) int { return cmp.Compare(a.PerSecond, b.PerSecond) })
		fastest := slices.MaxFunc(runs, func(a, b result) int { return cmp.Compare(a.PerSecond, b.PerSecond) })
		row := []string{k.name, number(median(perSecond)), number(slowest.PerSecond) + "–" + number(fastest.PerSecond), ratio(k, kvasirs, median(perSecond))}
		for _, group := range [][]ycsb.Kind{{ycsb.Read}, {ycsb.Update, ycsb.Insert, ycsb.ReadModifyWrite}} {
			row = append(row, latencies(runs, group)...)
		}
		row = append(row,
			number(median(func(r result) float64 { return r.CPUMicros })),
			mebibytes(median(func(r result) float64 { return float64(r.Memory.Total) })),
			mebibytes(median(func(r result) float64 { return float64(r.Memory.Replica) })),
			mebibytes(median(func(r result) float64 { return float64(r.Idle.Replica) })),
			number(median(func(r result) float64 { return r.Flushes })))
		t.rows = append(t.rows, row)
	}
	return t
}

// ratio returns how many times faster Kvasir is than another system, or "".
func ratio(k kind, kvasirs, own float64) string {
	if k.name == kvasirKind.name || kvasirs == 0 || own == 0 {
		return ""
	}
	return fmt.Sprintf("%.2f", kvasirs/own)
}

// loadTable shows the operations a second with all loads but the first.
func (h *harness) loadTable(letter string) *table {
	t := &table{rows: [][]string{{""}}}
	for _, l := range h.loads[1:] {
		t.rows[0] = append(t.rows[0], l.String(), "")
	}
	for _, k := range h.kinds {
		row := []string{k.name}
		for _, l := range h.loads[1:] {
			own := medianOf(h.of(k.name, letter, l), perSecond)
			row = append(row, number(own), ratio(k, medianOf(h.of(kvasirKind.name, letter, l), perSecond), own))
		}
		t.rows = append(t.rows, row)
	}
	return t
}

// latencies returns the medians of p50 and p99 of the kind of a group that was measured.
func latencies(runs []result, group []ycsb.Kind) []string {
	for _, kind := range group {
		name := kind.String()
		if runs[0].Kinds[name].Count > 0 {
			return []string{
				milliseconds(medianOf(runs, func(r result) float64 { return float64(r.Kinds[name].P50) })),
				milliseconds(medianOf(runs, func(r result) float64 { return float64(r.Kinds[name].P99) })),
			}
		}
	}
	return []string{"", ""}
}

// guaranteeTable shows what the systems promise, and how often they flushed the disk.
func (h *harness) guaranteeTable() *table {
	head := []string{""}
	for _, letter := range h.workloads {
		head = append(head, "flushes/s in "+strings.ToUpper(letter))
	}
	t := &table{rows: [][]string{append(head, "a write is acknowledged when it is", "a read")}, left: 2}
	for _, k := range h.kinds {
		row := []string{k.name}
		for _, letter := range h.workloads {
			text := ""
			if runs := h.of(k.name, letter, h.loads[0]); len(runs) > 0 {
				text = number(medianOf(runs, func(r result) float64 { return r.Flushes }))
			}
			row = append(row, text)
		}
		t.rows = append(t.rows, append(row, k.Write, k.Read))
	}
	return t
}

func perSecond(r result) float64 { return r.PerSecond }

// medianOf returns the median of a property, or 0 without runs.
func medianOf(runs []result, of func(result) float64) float64 {
	values := make([]float64, len(runs))
	for i, r := range runs {
		values[i] = of(r)
	}
	return median(values)
}

func median(values []float64) float64 {
	if len(values) == 0 {
		return 0
	}
	v := slices.Sorted(slices.Values(values))
	return (v[(len(v)-1)/2] + v[len(v)/2]) / 2
}

// number writes a number with few digits, and with commas between the thousands.
func number(f float64) string {
	if f < 10 {
		return strings.TrimSuffix(fmt.Sprintf("%.1f", f), ".0")
	}
	digits := fmt.Sprintf("%.0f", f)
	for i := len(digits) - 3; i > 0; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}

func milliseconds(micros float64) string {
	if micros < 10_000 {
		return fmt.Sprintf("%.2f", micros/1000)
	}
	return fmt.Sprintf("%.1f", micros/1000)
}

func mebibytes(n float64) string { return number(n / (1 << 20)) }

// table is the rows of a table, the first one with the titles. The first column and the last left ones contain
// text, and all others numbers.
type table struct {
	rows [][]string
	left int
}

func (t *table) write(w io.Writer) {
	widths := make([]int, len(t.rows[0]))
	for _, row := range t.rows {
		for i, cell := range row {
			widths[i] = max(widths[i], utf8.RuneCountInString(cell))
		}
	}
	isText := func(i int) bool { return i == 0 || i >= len(widths)-t.left }
	for n, row := range t.rows {
		for i, width := range widths {
			cell := ""
			if i < len(row) {
				cell = row[i]
			}
			padding := strings.Repeat(" ", width-utf8.RuneCountInString(cell))
			if isText(i) {
				fmt.Fprintf(w, "| %s%s ", cell, padding)
			} else {
				fmt.Fprintf(w, "| %s%s ", padding, cell)
			}
		}
		fmt.Fprintln(w, "|")
		if n > 0 {
			continue
		}
		for i, width := range widths {
			if isText(i) {
				fmt.Fprintf(w, "|%s", strings.Repeat("-", width+2))
			} else {
				fmt.Fprintf(w, "|%s:", strings.Repeat("-", width+1))
			}
		}
		fmt.Fprintln(w, "|")
	}
}
