package connect

import (
	"context"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// watchFeed is how long a namespace keeps its changes if a watch turns its feed on.
const watchFeed = 10 * time.Minute

// TurnFeedOn gives a namespace a feed unless it has one. If that fails, as for lack of the right, the watch says what is missing.
func TurnFeedOn(ctx context.Context, term *terminal.Terminal, cluster *Connection, name string) {
	t, err := cluster.Topology(ctx)
	if err != nil || t.Namespace(name) == nil || t.Namespace(name).Feed.On() {
		return
	}
	set := &adminv1.NamespaceSettings{FeedMs: new(uint64(watchFeed.Milliseconds()))}
	if _, err := cluster.Leader().UpdateNamespace(ctx, &adminv1.UpdateNamespaceRequest{Name: name, Settings: set}); err == nil {
		term.Sayf("namespace %s now keeps its changes for %s, which slows its writes a little; to end that: kvctl namespace set %[1]s --feed off", name, display.DurationText(watchFeed))
	}
}
