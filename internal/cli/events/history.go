// Package events fetches and prints the history of a cluster, for the commands that show it.
package events

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

const LimitWords = "number of events to show, the newest ones; 0 for all that are stored"

func CheckLimit(limit int) error {
	if limit < 0 {
		return terminal.Usagef("--limit %d: want 0 (all) or more", limit)
	}
	return nil
}

// History returns the changes that the orchestrators recorded, oldest first.
func History(ctx context.Context, cluster *connect.Connection, r *adminv1.ListChangesRequest) ([]*topologyv1.Change, error) {
	resp, err := cluster.Leader().ListChanges(ctx, r)
	return resp.GetChanges(), err
}

func eventDoc(c *topologyv1.Change) display.Object {
	return display.Object{
		"number", c.GetNumber(), "at", display.TimeDoc(c.GetAtMs()), "epoch", c.GetEpoch(), "subject", c.GetSubject(), "name", c.GetName(),
		"what", c.GetWhat(), "by", c.GetBy(), // "" if the orchestrators decided it
	}
}

func writeEvent(w io.Writer, c *topologyv1.Change) {
	by := ""
	if c.GetBy() != "" {
		by = " (" + c.GetBy() + ")"
	}
	fmt.Fprintf(w, "%s  %-18s  %s%s\n", display.LocalTime(c.GetAtMs()), strings.TrimSpace(c.GetSubject()+" "+c.GetName()), c.GetWhat(), by)
}

func PrintEvents(term *terminal.Terminal, all []*topologyv1.Change) error {
	if len(all) == 0 && term.Format == terminal.OutputTable {
		term.Say("no events were found")
	}
	return term.Print(topology.Convert(all, eventDoc), func(w io.Writer) {
		for _, c := range all {
			writeEvent(w, c)
		}
	})
}

// PrintEvent prints one event while others may follow.
func PrintEvent(term *terminal.Terminal, c *topologyv1.Change) error {
	if term.Format != terminal.OutputJSON {
		return term.Print(eventDoc(c), func(w io.Writer) { writeEvent(w, c) })
	}
	return terminal.WriteError(json.NewEncoder(term.Stdout).Encode(eventDoc(c)))
}

// HistoryOrWarning is history, without which a command still has something to show: every node knows the
// topology, but only orchestrators know the history.
func HistoryOrWarning(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, r *adminv1.ListChangesRequest) []*topologyv1.Change {
	changes, err := History(ctx, cluster, r)
	if err != nil {
		term.Warn("the history is not available: %s", err)
	}
	return changes
}

// WriteHistory writes changes below something else, if there are any.
func WriteHistory(w io.Writer, changes []*topologyv1.Change) {
	t := display.NewTable(">EPOCH", "WHEN", "WHAT")
	for _, c := range changes {
		t.Add(topology.EpochString(c.GetEpoch()), time.UnixMilli(int64(c.GetAtMs())).UTC().Format(time.RFC3339), c.GetWhat())
	}
	t.WriteBelow(w)
}
