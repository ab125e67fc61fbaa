package snapshot

import (
	"context"
	"log/slog"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

const (
	// overdueAfter is how long a key is left to its proposer or its transaction. No request takes longer.
	overdueAfter = 5 * time.Second
	// Each second, up to overduePerPass keys are completed, so many at a time.
	overduePerPass, overdueAtOnce = 8192, 16
)

// Complete brings a pending key to rest, as its proposer would have. It reports whether the key need no longer be listed.
type Complete func(context.Context, storage.PendingKey) (bool, error)

// RunOverdue completes the keys that stay pending, until ctx ends (rule 2).
func RunOverdue(ctx context.Context, pending *storage.PendingKeys, complete Complete, logger *slog.Logger) error {
	for chans.Await(ctx, time.After(time.Second)) {
		var completing errgroup.Group
		completing.SetLimit(overdueAtOnce)
		for _, key := range pending.Overdue(time.Now().Add(-overdueAfter), overduePerPass) {
			completing.Go(func() error {
				done, err := complete(ctx, key)
				if done {
					pending.Resolved(key)
				}
				return err
			})
		}
		if err := completing.Wait(); err != nil {
			logger.Debug("a key stays pending", "err", err)
		}
		if err := pending.DeleteUnusedNotes(); err != nil {
			logger.Debug("cannot delete the notes of pending keys", "err", err)
		}
	}
	return nil
}
