package links

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func StandbySwitch(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return standbyCommand(&cobra.Command{
		Use: "switch", Short: "Exchange the roles of primary and standby, without losing writes",
		Long: `Holds the primary's requests until the standby has all writes, which takes about a second, and then
exchanges the roles. The former primary refuses writes from then on, so applications must connect to
the other cluster. The former primary copies all records once more. After that, you can switch back.

Run the command in either cluster. Every node of the primary's cluster must be running.`,
		Example: "  kvctl standby switch -n orders",
	}, cluster, func(ctx context.Context, from *side, namespace string, _ []string) error {
		r, err := from.standby(ctx, namespace)
		if err != nil {
			return err
		} else if endOf(r).Role == topology.Unpaired {
			return from.act(ctx, namespace, adminv1.ChangeStandbyRequest_ACTION_SWITCH) // the cluster says why not
		}
		to, err := from.peerOf(ctx, r)
		if err != nil {
			return terminal.Reworded(err, "%s; if that cluster is lost and had the primary, see kvctl standby promote --help", err)
		}
		if endOf(r).Role != topology.Primary {
			from, to = to, from
		}
		return switchOver(ctx, term, from, to, namespace)
	})
}

func switchOver(ctx context.Context, term *terminal.Terminal, from, to *side, namespace string) error {
	_, err := to.await(ctx, term, namespace, func(r *adminv1.GetStandbyResponse) string {
		if r.GetCopying() && endOf(r).Role == topology.Following {
			return stateText(r)
		}
		return ""
	})
	if err == nil {
		err = from.act(ctx, namespace, adminv1.ChangeStandbyRequest_ACTION_SWITCH)
	}
	if err != nil {
		return err
	}
	r, err := from.await(ctx, term, namespace, func(r *adminv1.GetStandbyResponse) string {
		if r.GetPair().GetSwitching() {
			return fmt.Sprintf("%s hands over to %s", from.name, to.name)
		}
		return ""
	})
	if err != nil {
		return err
	} else if endOf(r).Role == topology.Primary {
		return kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "namespace %s stays the primary in %s: %s", namespace, from.name, r.GetPair().GetSwitchFailure())
	}
	if _, err := to.await(ctx, term, namespace, untilPrimary); err != nil {
		return err
	}
	return term.PrintLine(display.Object{"namespace", namespace, "primary", to.name, "standby", from.name},
		"namespace %s is the primary in %s now, with all writes; %s has the standby", namespace, to.name, from.name)
}

func untilPrimary(r *adminv1.GetStandbyResponse) string {
	if endOf(r).Role == topology.Primary {
		return ""
	}
	return stateText(r)
}

func StandbyPromote(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return term.AddYes(standbyCommand(&cobra.Command{
		Use: "promote", Short: "Fail over to a standby in this cluster, after the loss of the primary",
		Long: `Makes a standby writable. Its records are a consistent snapshot of the primary, and the command
prints the time of that snapshot. Later writes are lost, so use kvctl standby switch as long as the
primary is running. New writes get greater versions than all that the former primary has issued
until now.

If the former primary returns, it refuses writes as soon as it reaches this cluster. It then becomes
the standby, and keeps its records in NAME-before. Until then, keep applications away from it.`,
		Example: "  kvctl standby promote -n orders --yes",
	}, cluster, func(ctx context.Context, own *side, namespace string, _ []string) error {
		r, err := own.standby(ctx, namespace)
		if err == nil && endOf(r).Role == topology.Following {
			err = confirmPromotion(term, namespace, r)
		} else if err == nil && endOf(r).Role == topology.Primary {
			return terminal.Usagef("namespace %s is the primary in this cluster already: to promote its standby, add --context %s", namespace, endOf(r).Peer)
		}
		if err == nil {
			err = own.act(ctx, namespace, adminv1.ChangeStandbyRequest_ACTION_PROMOTE)
		}
		if err == nil {
			r, err = own.await(ctx, term, namespace, untilPrimary)
		}
		if err != nil {
			return err
		}
		if r.GetPair().GetMoment() == 0 {
			return fmt.Errorf("namespace %s is the primary in %s now, but its point in time is unknown, because the orchestrators were recovered during the promotion", namespace, own.name)
		}
		at := uint64(own.t.Settings.TimeAhead.Wall(hlc.Timestamp(r.GetPair().GetMoment()).Millis()))
		return term.PrintLine(display.Object{"namespace", namespace, "primary", own.name, "writes_up_to", display.TimeDoc(at)},
			"namespace %s is the primary in %s now; it has the writes of %s up to %s", namespace, own.name, endOf(r).Peer, momentText(at))
	}))
}

// confirmPromotion asks whether to lose the writes after a standby's moment. It refuses if that moment is not known.
func confirmPromotion(term *terminal.Terminal, namespace string, r *adminv1.GetStandbyResponse) error {
	switch {
	case r.GetMomentUnreadable():
		return kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "%s", r.GetProblem())
	case r.GetMoment() == 0:
		return topology.ErrNoMoment(namespace, endOf(r).Peer)
	}
	return term.Confirm(fmt.Sprintf("Do you want to promote namespace %s, and lose what %s has written after %s?", namespace, endOf(r).Peer, momentText(r.GetMomentMs())))
}

func momentText(millis uint64) string {
	return time.UnixMilli(int64(millis)).Format("2006-01-02 15:04:05.000 MST")
}

// await shows the progress of an end of a pair until that is "". The nodes that kvctl asks know of it by then.
func (s *side) await(ctx context.Context, term *terminal.Terminal, namespace string, progress func(*adminv1.GetStandbyResponse) string) (r *adminv1.GetStandbyResponse, _ error) {
	err := term.Follow(ctx, pollInterval/2, time.Now(), func() (_ string, err error) {
		if r, err = s.standby(ctx, namespace); err != nil && terminal.ExitCode(err) == terminal.ExitUnavailable && ctx.Err() == nil {
			return "waiting for the orchestrators: " + kverror.AsError(err).Message, nil
		} else if err != nil {
			return "", err
		} else if endOf(r).Role == topology.Unpaired {
			return "", interrupted("namespace %s of %s is no longer paired", namespace, s.name)
		}
		return progress(r), nil
	})
	if err != nil && ctx.Err() != nil {
		return nil, fmt.Errorf("the clusters continue (see kvctl standby ls): %w", err)
	} else if err != nil {
		return nil, err
	}
	return r, s.reload(ctx, r.GetNamespace().GetChangedEpoch())
}

// awaitStandby is await, and prints the pair then.
func (s *side) awaitStandby(ctx context.Context, term *terminal.Terminal, namespace string, progress func(*adminv1.GetStandbyResponse) string) error {
	r, err := s.await(ctx, term, namespace, progress)
	if err != nil {
		return err
	}
	return printPairs(term, r)
}

// stateText says what the standby of a pair is doing.
func stateText(r *adminv1.GetStandbyResponse) string {
	text := "follows"
	switch {
	case endOf(r).Role == topology.Promoting:
		text = "is being promoted"
	case r.GetPair().GetSwitching():
		text = "is about to take over"
	case r.GetCopying():
		text = "copies all records, " + display.SizeText(r.GetCopiedBytes()) + " so far"
	case r.GetProblem() != "":
		text = "waits"
	}
	if r.GetProblem() != "" {
		text += ": " + r.GetProblem()
	}
	return "the standby " + text
}

func StandbyLs(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Short: "List primaries and standbys, and how far behind the standbys are",
		Long: `Lists the namespaces of this cluster that have a standby or are a standby. BEHIND is the age of the
point in time that a promotion would recover.`,
		Example: "  kvctl standby ls\n  kvctl standby ls -o json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			own, err := ownSide(cmd.Context(), cluster)
			if err != nil {
				return err
			}
			var all []*adminv1.GetStandbyResponse
			for _, ns := range own.t.Namespaces {
				if ns.Standby.Role != topology.Unpaired {
					r, err := own.standby(cmd.Context(), ns.Name)
					if all = append(all, r); err != nil {
						return err
					}
				}
			}
			return printPairs(term, all...)
		},
	}
}

func printPairs(term *terminal.Terminal, all ...*adminv1.GetStandbyResponse) error {
	table := display.NewTable("NAMESPACE", "ROLE", "OTHER CLUSTER", ">BEHIND", "STATE")
	docs := topology.Convert(all, func(r *adminv1.GetStandbyResponse) display.Object {
		end, behind := endOf(r), "-"
		doc := display.Object{"namespace", r.GetNamespace().GetName(), "role", end.Role.String(), "peer", end.Peer, "copying", r.GetCopying(), "problem,omitempty", r.GetProblem()}
		if r.GetMomentMs() != 0 {
			age := max(time.Since(time.UnixMilli(int64(r.GetMomentMs()))), 0)
			doc, behind = append(doc, "moment", display.TimeDoc(r.GetMomentMs()), "behind_ms", age.Milliseconds()), display.DurationText(age.Round(100*time.Millisecond))
		}
		table.Add(r.GetNamespace().GetName(), end.Role, end.Peer, behind, stateText(r))
		return doc
	})
	return term.Print(docs, func(w io.Writer) {
		if len(docs) == 0 {
			term.Say("no namespace of this cluster has a standby, or is one")
			return
		}
		table.Write(w)
	})
}
