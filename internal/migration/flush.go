package migration

import (
	"context"
	"slices"

	"github.com/kvasirdb/kvasir/internal/redis/database"
)

// flush applies the FLUSHDB of a shard, or with AllDatabases its FLUSHALL. That takes many batches, whose checkpoints are all before the
// command. So a follower that is interrupted gets the command again, and deletes the rest.
func (f *follower) flush(ctx context.Context, shard, number int) error {
	if err := f.apply(ctx); err != nil { // the keys that the batch creates have to be found
		return err
	}
	f.status.Changes++
	if f.from.Database != AllDatabases { // the namespace has only the flushed one
		number = AllDatabases
	}
	if number >= database.Count {
		return nil
	}
	return f.deleteKeys(ctx, database.Number(max(number, 0)).Prefix(), func(stored string) bool {
		in, key, _ := database.Split([]byte(stored))
		return (number == AllDatabases || number == in) && f.owns(shard, string(key))
	})
}

// deleteKeys deletes the selected ones among the keys with a prefix.
func (f *follower) deleteKeys(ctx context.Context, prefix []byte, selected func(key string) bool) error {
	return f.insist(ctx, func() error {
		return f.to.scanPrefix(ctx, prefix, func(keys []string) error {
			keys = slices.DeleteFunc(keys, func(key string) bool { return !selected(key) })
			if len(keys) > 0 {
				f.expiries.forget(keys)
				f.batch.add(append([]string{"del"}, keys...))
			}
			return f.apply(ctx)
		})
	})
}
