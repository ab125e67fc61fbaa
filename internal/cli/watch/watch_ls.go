package watch

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/present/display"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

func watchLs(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use:   "ls [NODE]",
		Short: "List who watches which keys, and how far behind they are",
		Long: `Lists the open watches of all nodes, or of the given node. BEHIND is the age of a watch's watermark,
which is the time up to which the watch has delivered all changes. One second is normal, even though
changes arrive at once. Consumers that are not connected are not listed, because the cluster stores
nothing about them.`,
		Example: `  kvctl watch ls
  kvctl watch ls node2 -o json`,
		RunE: func(cmd *cobra.Command, args []string) error {
			list := func(ctx context.Context, cc *grpc.ClientConn) (*kvv1.ListWatchesResponse, error) {
				return kvv1.NewFeedServiceClient(cc).ListWatches(ctx, &kvv1.ListWatchesRequest{})
			}
			_, nodes, err := connect.AskEach(cmd.Context(), term, cluster, args, list)
			if err != nil {
				return err
			}
			table := display.NewTable("NODE", "CLIENT", "USER", "NAMESPACE", "KEYS", "MODE", ">OPEN FOR", ">CHANGES", ">BEHIND")
			docs := []display.Object{}
			stalls := map[string]string{} // all watches of a namespace have the same cause
			for _, n := range nodes {
				watches := n.Answer.GetWatches()
				slices.SortStableFunc(watches, func(a, b *kvv1.WatchStatus) int { return cmp.Compare(a.GetBeganMs(), b.GetBeganMs()) })
				for _, w := range watches {
					docs = append(docs, describeWatch(n.Name, w, table))
					if name := watchedNamespace(w); w.GetStalled() != "" && stalls[name] == "" {
						stalls[name] = w.GetStalled()
						term.Warn("the watermark of namespace %s stands still: %s", name, w.GetStalled())
					}
				}
			}
			return term.PrintList(docs, table, "no watch is open")
		},
	}
}

func watchedNamespace(w *kvv1.WatchStatus) string {
	return cmp.Or(w.GetRequest().GetNamespace(), topology.DefaultNamespace)
}

// describeWatch returns a watch as a document, and adds it to a table.
func describeWatch(node string, w *kvv1.WatchStatus, table *display.Table) display.Object {
	r, now := w.GetRequest(), time.Now().UnixMilli()
	age := func(ms uint64) int64 { return max(0, now-int64(ms)) }
	mode, behindText, behind := "as it happens", "-", (*int64)(nil)
	switch {
	case w.GetListing():
		mode = "listing"
	case r.GetExpiries():
		mode = "with expiries"
	case r.GetInOrder() || r.GetUntilMs() > 0:
		mode = "in order"
	}
	if w.GetWatermarkMs() > 0 {
		behind = new(age(w.GetWatermarkMs()))
		behindText = display.MillisText(*behind)
	}
	table.Add(node, w.GetAddress(), cmp.Or(display.Quoted([]byte(w.GetUser())), "-"), watchedNamespace(w), watchedKeys(r), mode,
		display.MillisText(age(w.GetBeganMs())), display.CountText(w.GetChanges()), behindText)
	return slices.Concat(
		display.Object{"node", node, "client", w.GetAddress(), "user", w.GetUser(), "namespace", watchedNamespace(w)},
		jsondoc.Bytes("prefix", r.GetPrefix()), jsondoc.Bytes("start", r.GetStart()), jsondoc.Bytes("end", r.GetEnd()),
		display.Object{
			"share", r.GetShare(), "shares", r.GetShares(), "in_order", r.GetInOrder() || r.GetUntilMs() > 0, "listing", w.GetListing(),
			"began_at", display.TimeDoc(w.GetBeganMs()), "changes", w.GetChanges(), "watermark_at", display.OptionalTime(w.GetWatermarkMs()),
			"behind_ms", behind, "stalled", w.GetStalled(),
		})
}

// watchedKeys describes the keys of a watch for people.
func watchedKeys(r *kvv1.WatchRequest) string {
	var parts []string
	add := func(word string, key []byte) {
		if len(key) > 0 {
			parts = append(parts, word+" "+display.Shortened(key, 40))
		}
	}
	add("prefix", r.GetPrefix())
	if key, single := bytes.CutSuffix(r.GetEnd(), []byte{0}); single && len(key) > 0 && bytes.Equal(key, r.GetStart()) {
		add("key", key)
	} else {
		add("from", r.GetStart())
		add("before", r.GetEnd())
	}
	if r.GetShares() > 0 {
		parts = append(parts, fmt.Sprintf("share %d/%d", r.GetShare(), r.GetShares()))
	}
	return cmp.Or(strings.Join(parts, ", "), "all")
}
