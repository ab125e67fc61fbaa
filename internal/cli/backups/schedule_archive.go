package backups

import (
	"fmt"
	"io"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/console/display"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// warnOfFeeds names what a continuous schedule does not archive, although people may expect it.
func warnOfFeeds(term *terminal.Terminal, t *topology.Topology) {
	if set := t.Settings.Backup; set.Target == "" || set.Continuous == topology.Off {
		return
	}
	for i := range t.Namespaces {
		if ns := &t.Namespaces[i]; ns.Feed.KeysOnly {
			term.Warn("the feed of namespace %s keeps no values, so the namespace cannot be restored to a moment", ns.Name)
		}
	}
	if len(backup.ToArchive(t)) == 0 {
		term.Warn("no changes are archived, because no namespace of the schedule has a feed with values: run kvctl namespace set NAME --feed 24h")
	}
}

func archiveDoc(a *adminv1.ArchiveStatus) display.Object {
	return display.Object{
		"node,omitempty", a.GetNode(), "failure,omitempty", a.GetFailure(), "lag_ms", a.GetLagMs(),
		"namespaces", display.Convert(a.GetNamespaces(), func(ns *adminv1.ArchivedNamespace) display.Object {
			return display.Object{
				"name", ns.GetName(), "from", display.OptionalTime(ns.GetFromMs()), "until", display.OptionalTime(ns.GetUntilMs()),
				"gap,omitempty", ns.GetGap(), "failure,omitempty", ns.GetFailure(),
			}
		}),
	}
}

func (d *scheduledBackups) writeArchive(w io.Writer) {
	a := d.status.GetArchive()
	switch {
	case d.Continuous == topology.Off || d.Paused == topology.On:
		return
	case a.GetNode() != "":
		fmt.Fprintf(w, "%s archives changes every minute\n", a.GetNode())
	case d.status.GetNewestMs() == 0 && d.status.GetUnreadMs() == 0:
		fmt.Fprintln(w, "changes are archived every minute, from the first backup on")
	default:
		fmt.Fprintln(w, "changes are archived every minute, and the leader is looking for a node to do it")
	}
	for _, ns := range a.GetNamespaces() {
		if ns.GetUntilMs() == 0 {
			fmt.Fprintf(w, "namespace %s cannot be restored to a recent moment yet\n", ns.GetName())
		} else {
			fmt.Fprintf(w, "namespace %s can be restored to any moment from %s until %s\n",
				ns.GetName(), fromText(int64(ns.GetFromMs())), display.LocalTime(ns.GetUntilMs()))
		}
		if ns.GetGap() != "" {
			fmt.Fprintf(w, "  its archive has a gap, because %s: kvctl backup ls shows the moments before it\n", ns.GetGap())
		}
		if ns.GetFailure() != "" {
			fmt.Fprintf(w, "  the last attempt failed: %s\n", ns.GetFailure())
		}
	}
	if a.GetFailure() != "" {
		fmt.Fprintf(w, "the last attempt to archive changes failed: %s\n", a.GetFailure())
	}
}
