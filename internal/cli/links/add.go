package links

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// The values of --keep.
const (
	keepOurs   = "ours"
	keepTheirs = "theirs"
	keepBoth   = "both"
)

func oneOf(target *string, words ...string) pflag.Value {
	return terminal.Parsed(target, "word", func(s string) (string, error) {
		if !slices.Contains(words, s) {
			return "", fmt.Errorf("want %s", display.Enumeration(words, "or"))
		}
		return s, nil
	})
}

func Add(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var namespaces []string
	var wanted topology.Link
	var oneWay, keep string
	cmd := &cobra.Command{
		Use:   "add CONTEXT...",
		Short: "Link namespaces of this cluster with other clusters",
		Long: `Links namespaces of this cluster with the clusters of the given contexts. The nodes of each cluster
must be able to reach the nodes of the others. The command creates the namespace where it is
missing, and turns on its feed. With TLS, it also creates a user for each cluster in the other one.
Existing records are copied in the background.

A cluster does not forward the writes that it receives over a link. So to add a third cluster, name
both other clusters in one command.

If the link already exists, the command updates its endpoints, its users and --keep-conflicts.`,
		Example: `  kvctl link add us -n orders
  kvctl link add archive -n orders --one-way --prefix invoice/
  kvctl --context ap link add eu us -n orders`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(namespaces) == 0 {
				return terminal.Usagef("name the namespaces to link, as with -n orders")
			}
			own, err := ownSide(cmd.Context(), cluster)
			if err != nil {
				return err
			}
			var all []topology.Link
			wanted.Sends, wanted.Receives = oneWay != "in", oneWay != "out"
			for _, wanted.Namespace = range distinct(namespaces) {
				for _, wanted.Name = range distinct(args) {
					all = append(all, wanted)
				}
			}
			p := plan{term: term, own: own, keep: keep, setsConflicts: cmd.Flags().Changed("keep-conflicts")}
			if err := p.run(cmd.Context(), all); err != nil {
				return err
			}
			return p.show(cmd.Context())
		},
	}
	f := cmd.Flags()
	f.StringVar(&wanted.Prefix, "prefix", "", "only the keys that begin with this")
	f.Var(oneOf(&oneWay, "out", "in"), "one-way", "this cluster only sends; with --one-way=in it only receives")
	f.Lookup("one-way").NoOptDefVal = "out"
	f.Var(oneOf(&keep, keepOurs, keepTheirs, keepBoth), "keep", "which records to keep if both clusters have some: ours, theirs or both")
	f.Var(terminal.DurationFlag(&wanted.KeepConflicts, 0, 0), "keep-conflicts", "how long values that lose a conflict stay in NAMESPACE-conflicts, such as 7d")
	return term.AddYes(addNamespaces(cmd, &namespaces, "namespaces to link"))
}

// Pair links a new namespace of two clusters in both directions, unless the first one has a link.
func Pair(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, other, namespace string) error {
	own, err := ownSide(ctx, cluster)
	if err != nil || own.t.Namespace(topology.LinksNamespace) != nil {
		return err
	}
	p := plan{term: term, own: own, keep: keepBoth}
	return p.run(ctx, []topology.Link{{Name: other, Namespace: namespace, Sends: true, Receives: true}})
}

func Reset(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var namespaces []string
	var keep string
	cmd := &cobra.Command{
		Use:   "reset LINK...",
		Short: "Restart links that have stopped",
		Long: `Restarts links that have stopped, for example after a restore, or after an interruption longer than
the setting max_link_age. Each cluster no longer knows what the other one has deleted, so you choose
with --keep which records to keep:

  ours    the other cluster gets an empty namespace, which is filled from this one
  theirs  this cluster gets an empty namespace, which is filled from the other one
  both    each cluster gets the records of the other, so deleted records may return

The replaced records stay in a namespace with another name until you drop it.`,
		Example: `  kvctl link reset us --keep ours
  kvctl --context ap link reset eu us -n orders --keep theirs`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if keep == "" {
				return terminal.Usagef("say whose records stay: --keep ours, theirs or both")
			}
			own, err := ownSide(cmd.Context(), cluster)
			if err != nil {
				return err
			}
			old, err := own.find(distinct(args), distinct(namespaces))
			if err != nil {
				return err
			}
			p := plan{term: term, own: own, keep: keep, resets: true}
			if err := p.run(cmd.Context(), old); err != nil {
				return err
			}
			return p.show(cmd.Context())
		},
	}
	cmd.Flags().Var(oneOf(&keep, keepOurs, keepTheirs, keepBoth), "keep", "which records to keep: ours, theirs or both")
	return term.AddYes(addNamespaces(cmd, &namespaces, ofAllNamespaces))
}

// startTimeout is how long a command waits for new links to work.
const startTimeout = 30 * time.Second

// show waits until the links that were made work, and prints them.
func (p *plan) show(ctx context.Context) error {
	links := topology.Convert(p.endsAt(p.own), func(e *end) topology.Link { return e.Link })
	for began := time.Now(); ; terminal.Sleep(ctx, pollInterval) {
		statuses, _, err := p.own.statuses(ctx)
		if err != nil {
			return err
		}
		broken := slices.IndexFunc(links, func(l topology.Link) bool {
			state := statuses[l.ID].GetState()
			return state != topology.LinkRunning && state != topology.LinkCopying && state != topology.LinkPaused
		})
		if broken >= 0 && time.Since(began) < startTimeout {
			continue
		}
		if err := printLinks(p.term, links, statuses); err != nil || broken < 0 {
			return err
		}
		return kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "link %s was made, but does not work yet: see kvctl link ls", links[broken].Name)
	}
}
