package backup

import (
	"bytes"
	"context"
	"iter"

	"github.com/cespare/xxhash/v2"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// The pages of collections are records like others, and follow all keys of users. See partition.Compound.

// scan returns the records of a namespace. Without a feed, pages from different moments may not fit together. Each change of a page also
// changes its owner, so the owners are then read once more at the end.
func (c *Cluster) scan(ctx context.Context, ns *topology.Namespace, start []byte, opts ...client.CallOption) iter.Seq2[client.Record, error] {
	records := c.Client.Scan(ctx, client.Range{Start: start}, opts...)
	if !ns.HasHeads() || HasMoments(ns) {
		return records
	}
	return func(yield func(client.Record, error) bool) {
		var owners uint64
		for rec, err := range records {
			if owners += ownerHash(rec); !yield(rec, err) || err != nil {
				return
			}
		}
		if owners == 0 {
			return
		}
		for rec, err := range c.Client.Scan(ctx, client.Range{End: ns.Partition.UserEnd(nil)}, opts...) {
			if owners -= ownerHash(rec); err != nil {
				yield(rec, err)
				return
			}
			c.throttle(ctx, int64(len(rec.Key)+len(rec.Value)))
		}
		if owners != 0 {
			yield(client.Record{}, errNeedsFeed)
		}
	}
}

// ownerHash returns a hash of a record's key and version, or 0 if it has no pages.
func ownerHash(rec client.Record) uint64 {
	if partition.IsPage(rec.Key) || partition.CompoundOf(rec.Value).ID == nil {
		return 0
	}
	return xxhash.Sum64String(rec.Version.String() + string(rec.Key))
}

// WithPages returns the records with a prefix, and then their pages, for a namespace of a kind. read returns the records of a backup of a
// namespace with heads.
//
// REQUIRES: CheckFit.
func WithPages(read func(prefix []byte) iter.Seq2[Record, error], prefix []byte, to Kind) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		var owner, owned []byte
		pass := func(records iter.Seq2[Record, error], withPages bool) (more bool) {
			for rec, err := range records {
				if partition.IsPage(rec.Key) {
					id, number := partition.SplitPageKey(rec.Key)
					if number == partition.OwnerPage {
						owner, owned = rec.Value, id
					}
					if !withPages || !to.HasCollections() || !bytes.Equal(id, owned) || !bytes.HasPrefix(owner, prefix) {
						continue
					}
					rec.Key = to.Rule.PageKey(owner, id, number)
				}
				if !yield(rec, err) || err != nil {
					return false
				}
			}
			return true
		}
		if pass(read(prefix), len(prefix) == 0) && len(prefix) > 0 {
			pass(read(partition.PagePrefix(nil)), true)
		}
	}
}
