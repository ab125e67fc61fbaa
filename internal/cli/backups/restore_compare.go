package backups

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// checkRestored notes a shortfall unless a namespace has the records of the point. A script that sets up the cluster may have created
// the namespace, or a restore to another moment.
func (r *restore) checkRestored(ctx context.Context, name string) error {
	c, err := r.cluster.OpenClient(ctx, r.timeout)
	if err != nil {
		return err
	}
	defer c.Close()
	key, err := r.firstDifference(ctx, c, name)
	if err == nil && key != nil {
		r.lacks(fmt.Sprintf("namespace %s exists, but does not have the records of %s (key %.100q differs): "+
			"restore it under another name with -n %[1]s --as NAME, and use kvctl namespace swap", r.point.Namespace.Name, momentText(r.point.At), key))
	}
	return err
}

// firstDifference returns a key in which a namespace differs from the point, or nil. What applications have written or deleted since a
// restore is no difference. It is newer than everything in the target.
func (r *restore) firstDifference(ctx context.Context, c *client.Client, name string) ([]byte, error) {
	in, rule := client.Namespace(name), r.kind().Rule
	end := sync.OnceValue(func() time.Time { return r.endOfTarget(ctx) })
	recent := func(v client.Version) bool { return hlc.Timestamp(v.Timestamp).Time().After(end()) }
	next, stop := iter.Pull2(c.Scan(ctx, client.Range{KeysOnly: true}, in, clientopt.Raw()))
	defer stop()
	have, failure, more := next()
	// extraBefore advances to a key, or to the end for nil. It stops at a record that should not be there.
	extraBefore := func(key []byte) bool {
		for ; more && failure == nil && (key == nil || bytes.Compare(have.Key, key) < 0); have, failure, more = next() {
			if !rule.Reserves(have.Key) && !recent(have.Version) {
				return true
			}
		}
		return false
	}
	for rec, err := range r.records(ctx, nil) {
		switch want := rec.Client().Version; {
		case err != nil:
			return nil, err
		case rule.Reserves(rec.Key): // a page changes only with the head of its collection
		case extraBefore(rec.Key) || failure != nil:
			return have.Key, failure
		case bytes.Equal(have.Key, rec.Key):
			if (have.Version.Timestamp != want.Timestamp || have.Version.Changed < want.Changed) && !recent(have.Version) {
				return rec.Key, nil
			}
			have, failure, more = next()
		case !rec.Expired(time.Now()): // a restore writes no tombstones, so one proves a later deletion
			now, err := c.Get(ctx, rec.Key, in, clientopt.Raw())
			if err != nil && !errors.Is(err, client.ErrNotFound) {
				return nil, err
			}
			if now.Receipt.Version.Compare(want) < 0 {
				return rec.Key, nil
			}
		}
	}
	if extraBefore(nil) {
		return have.Key, nil
	}
	return nil, failure
}

// endOfTarget returns the last moment to which the namespace of the point can be restored. What cannot be read does not count.
func (r *restore) endOfTarget(ctx context.Context) time.Time {
	name, end := r.point.Namespace.Name, r.point.At
	all, _ := r.from.Backups(ctx)
	for _, m := range all {
		if m.Namespace(name) != nil && m.Ended.After(end) {
			end = m.Ended
		}
	}
	if p, err := r.from.PointAt(ctx, all, name, time.Time{}); err == nil && p.At.After(end) {
		return p.At
	}
	return end
}
