package backup

import (
	"context"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// SegmentHead is that of PutSegment.
type SegmentHead = segmentHead

// PutSegment adds a segment to the archive of a namespace of a backup.
func (r *Repository) PutSegment(ctx context.Context, ns *Namespace, from, to hlc.Timestamp, head SegmentHead, changes ...client.Change) error {
	return r.putSegment(ctx, segment{r.hashedName(ns.Name), ns.Moment.ID, from, to}, head, topology.Convert(changes, changeOf))
}

// DivideManifests has a repository divide manifests of more than some bytes into lists of some parts.
func (r *Repository) DivideManifests(above, parts int) { r.maxManifest, r.listParts = above, parts }

// Sizes returns the size that decides whether a manifest is divided, and the one that it has.
func (m *Manifest) Sizes() (expected, actual int, _ error) {
	expected, err := m.size()
	if err != nil {
		return 0, 0, err
	}
	b, err := m.encode(nil)
	return expected, len(b), err
}

// SortInMemory has a repository use temporary files for more than some bytes of changes.
func (r *Repository) SortInMemory(bytes int) { r.sortBytes = bytes }

// SortInStretches has a repository sort some bytes of records at a time.
func (r *Repository) SortInStretches(bytes int64) { r.stretchBytes = bytes }

// ErrSwapped is the error of a source after a swap.
var ErrSwapped = errSwapped

// ExplainInDirectory adds advice to the error of a target that is a directory.
func ExplainInDirectory(path string, err error) error { return directory(path).explain(err) }
