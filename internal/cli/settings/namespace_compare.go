package settings

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"iter"
	"time"

	"github.com/cespare/xxhash/v2"
	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// expirySlack is by how much the expiry of an imported record may differ from that of its source. A record that expires within that time
// may also be missing from one scan.
const expirySlack = 5 * time.Second

// difference is an error that names a key in which two namespaces differ.
type difference string

func (d difference) Error() string { return string(d) }

// compareNamespaces returns the first difference in keys, values, members or expiries, or nil. related says that some key is in both.
func compareNamespaces(ctx context.Context, c *client.Client, names [2]string) (related bool, err error) {
	collections, ctx := errgroup.WithContext(ctx)
	collections.SetLimit(32)
	defer func() { err = cmp.Or(collections.Wait(), err) }()
	var next [2]func() (client.Record, error, bool)
	for i, name := range names {
		var stop func()
		next[i], stop = iter.Pull2(c.Scan(ctx, client.Range{}, client.Namespace(name)))
		defer stop()
	}
	var at [2]client.Record // without a key at the end
	var found, failure error
	advance := func(sides ...int) {
		for _, i := range sides {
			rec, err, _ := next[i]()
			at[i], failure = rec, cmp.Or(failure, err)
		}
	}
	for advance(0, 1); failure == nil; {
		a, b := at[0], at[1]
		if a.Key == nil && b.Key == nil || found != nil && (related || a.Key == nil || b.Key == nil) {
			return related, found
		}
		if order := bytes.Compare(a.Key, b.Key); order != 0 {
			i := 0
			if a.Key == nil || b.Key != nil && order > 0 {
				i = 1
			}
			if found == nil && (at[i].ExpiresAt.IsZero() || time.Until(at[i].ExpiresAt) > expirySlack) {
				found = difference(fmt.Sprintf("key %q is only in %s", at[i].Key, names[i]))
			}
			advance(i)
			continue
		}
		switch related = true; {
		case !bytes.Equal(a.Value, b.Value):
			return true, difference(fmt.Sprintf("key %q has different values", a.Key))
		case a.ExpiresAt.Sub(b.ExpiresAt).Abs() > expirySlack:
			return true, difference(fmt.Sprintf("key %q has different expiries", a.Key))
		case partition.MayBeLabel(a.Value) && a.Version != b.Version: // a restore keeps versions
			collections.Go(func() error { return compareMembers(ctx, c, names, a.Key) })
		}
		advance(0, 1)
	}
	return related, cmp.Or(found, failure)
}

// compareMembers compares sums of hashes, because equal sets and hashes may list their members in different orders.
func compareMembers(ctx context.Context, c *client.Client, names [2]string, key []byte) error {
	var sums [2]uint64
	for i, name := range names {
		if _, err := c.Get(ctx, key, client.Namespace(name)); err == nil {
			continue // a string that looks like a label
		}
		k, err := dump.Open(ctx, c, name, key, 0)
		if err != nil {
			return err
		}
		rank := 0
		for members, err := range k.Pieces(false) {
			if err != nil {
				return err
			}
			for _, m := range members {
				if k.Type == "list" {
					rank++
				} else if k.Type == "stream" && m[0] == "pending" {
					m = m[:4] // the time of delivery is calculated from an idle time, and varies
				}
				sums[i] += xxhash.Sum64(fmt.Appendf(nil, "%d %q", rank, m))
			}
		}
	}
	if sums[0] != sums[1] {
		return difference(fmt.Sprintf("key %q has different members", key))
	}
	return nil
}
