package backup

import (
	"bytes"
	"iter"

	"github.com/kvasirdb/kvasir/internal/core/partition"
)

// The pages of collections are records like others, and follow all keys of users. See partition.Compound.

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
					if number == partition.OwnerPage || partition.IsTimer(rec.Key) {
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
