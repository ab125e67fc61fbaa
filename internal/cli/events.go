package cli

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/events"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/present/view"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// subjects are what events are about.
var subjects = []string{
	"access", "capacity", "cluster", "health", "loss", "move", "namespace", "node", "operation", "provision", "rebalance", "recovery",
	"reporting", "ring", "settings",
}

type eventFlags struct {
	follow, moves bool
	subject, name string
	limit         int
}

func eventsCommand(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var f eventFlags
	cmd := &cobra.Command{
		Use:   "events",
		Short: "Show what happened in the cluster, and why",
		Long: `Shows the cluster's history as the orchestrators recorded it, oldest event first. The history
includes nodes that registered, became unhealthy or recovered; nodes that were launched, replaced or
stopped; scaling decisions; operations; and changes of namespaces and settings. The single steps of
data moves are shown only with --moves.

About 1,000 events are stored. With --follow, the command also shows new events until Ctrl-C. With
--follow and -o json, each event is one line.`,
		Example: `  kvctl events
  kvctl events --follow
  kvctl events --subject health --name node3
  kvctl events --limit 0 -o json`,
		RunE: func(cmd *cobra.Command, _ []string) error { return showEvents(cmd.Context(), term, cluster, f) },
	}
	cmd.Flags().BoolVarP(&f.follow, "follow", "f", false, "also show new events, until interrupted")
	cmd.Flags().BoolVar(&f.moves, "moves", false, "also show the steps of moves")
	cmd.Flags().StringVar(&f.subject, "subject", "", "only events about this: "+strings.Join(subjects, ", "))
	cmd.Flags().StringVar(&f.name, "name", "", "only events of this node, namespace or operation")
	cmd.Flags().IntVar(&f.limit, "limit", 50, events.LimitWords)
	return cmd
}

// retryEvents is how long --follow waits when no endpoint answers.
const retryEvents = time.Second

func showEvents(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, f eventFlags) error {
	if f.subject != "" && !slices.Contains(subjects, f.subject) {
		return terminal.Usagef("there are no events about %q: use one of %s", f.subject, strings.Join(subjects, ", "))
	}
	if err := events.CheckLimit(f.limit); err != nil {
		return err
	}
	request := &adminv1.ListChangesRequest{Subject: f.subject, Name: f.name}
	all, err := events.History(ctx, cluster, request)
	if err != nil {
		return err
	}
	request.After = lastNumber(all, 0)
	all = view.Newest(f.shown(all), f.limit)
	if !f.follow {
		return events.PrintEvents(term, all)
	}
	request.WaitMs = uint32(cluster.Timeout.Milliseconds() / 2)
	warned := false // that no endpoint answers
	for {
		for _, c := range all {
			if err := events.PrintEvent(term, c); err != nil {
				return err
			}
		}
		all, err = events.History(ctx, cluster, request)
		if ctx.Err() != nil {
			return nil // it was told to stop
		}
		if err == nil {
			request.After, warned = lastNumber(all, request.After), false
			all = f.shown(all)
			continue
		}
		if !warned {
			term.Warn("%v; trying again", err)
			warned = true
		}
		terminal.Sleep(ctx, retryEvents)
	}
}

func lastNumber(all []*topologyv1.Change, otherwise uint64) uint64 {
	if len(all) == 0 {
		return otherwise
	}
	return all[len(all)-1].GetNumber()
}

// shown leaves out the steps of moves, unless they are asked for.
func (f eventFlags) shown(all []*topologyv1.Change) []*topologyv1.Change {
	return slices.DeleteFunc(all, func(c *topologyv1.Change) bool {
		return c.GetSubject() == clusterstate.SubjectMove && !f.moves && f.subject != clusterstate.SubjectMove
	})
}
