package records

import (
	"context"
	"errors"
	"fmt"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
)

// fetchTimeline fetches the timeline of a request. If that fails it only warns, because the request itself succeeded.
func fetchTimeline(ctx context.Context, term *terminal.Terminal, c *client.Client, r client.Receipt, kind view.TracedKind) view.Timeline {
	t, err := view.FetchTimeline(ctx, c, r, kind)
	if err != nil {
		term.Warn("%s", err)
	}
	return t
}

// explainFailure shows the timeline of a traced request that failed.
func explainFailure(ctx context.Context, term *terminal.Terminal, c *client.Client, err error) {
	var e *client.Error
	if term.Format != terminal.OutputTable || !errors.As(err, &e) || e.Receipt.TraceID == 0 {
		return
	}
	if t := fetchTimeline(ctx, term, c, e.Receipt, view.OfWrite); len(t.Events) > 0 {
		t.WriteEvents(term.Stderr, "the coordinator")
		fmt.Fprintln(term.Stderr)
	}
}

// showTrace fetches the timeline of a request whose answer goes to stdout. People see it on stderr.
func showTrace(ctx context.Context, term *terminal.Terminal, c *client.Client, r client.Receipt, kind view.TracedKind) display.Object {
	t := fetchTimeline(ctx, term, c, r, kind)
	if term.Format == terminal.OutputTable {
		t.Write(term.Stderr)
	}
	return t.Doc()
}
