package feed

import (
	"cmp"
	"context"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// This file keeps unordered watches going while the live replicas are no cover, as when a region with local writes is cut off (rule 12).
//
// Such a watch holds its resume token back, and takes its changes from preview readers. These treat the reachable logs as if they were
// enough, so their own watermarks advance and their memory stays bounded. No consumer ever sees these watermarks. Once a cover answers
// again, the watch returns to the token that it has held, and reads everything after it once more. So WatchMissesNothing does not depend
// on a preview, and a token means the same to nodes that have no previews.

// preview is the state of a watch that reads only the reachable logs.
type preview struct {
	// held is what the consumer gets as its watermark, and why says why that does not advance.
	held resumeToken
	why  string
}

// readerState is what a reader knows about its sources.
type readerState struct {
	// stalled says why the reader's own watermark does not advance, and uncovered why the sources of a preview reader are no cover.
	stalled, uncovered string
	allResponsive      bool
	// needsPreview says that only a preview reader can continue, and covered that a preview reader is no longer needed.
	needsPreview, covered bool
}

func (r *reader) state() readerState {
	s := readerState{stalled: r.stalled(), allResponsive: r.allResponsive(r.drainedAt)}
	if r.preview {
		s.uncovered = r.stallReason(r.neededAfter(), r.answers, r.isCover)
		s.covered = r.everyVnode(func(n *source) bool { return r.answers(n) && n.through != 0 }, r.isCover)
	} else {
		s.needsPreview = s.stalled != "" && !r.everyVnode(r.answers, r.isCover) && r.everyVnode(r.answers, r.worthPreview)
	}
	return s
}

// everyVnode reports whether the slots whose nodes meet a condition are enough in every vnode.
func (s *sources) everyVnode(meets func(*source) bool, enough func(quorum.Set) bool) bool {
	return !slices.ContainsFunc(s.slots, func(slots []slotSource) bool {
		return !enough(slotsWhere(slots, func(slot slotSource) bool { return slot.allNodes(meets) }))
	})
}

// worthPreview reports whether some logs are enough for a preview: a majority, or else half of the slots or most of a region if these
// accept writes. A node that reaches fewer is probably cut off itself, and its clients are better served by another one.
func (s *sources) worthPreview(logs quorum.Set) bool {
	ns := s.namespace
	if 2*logs.Len() > ns.N {
		return true
	}
	many := 2*logs.Len() == ns.N
	for _, region := range ns.Layout.Regions(ns.N) {
		many = many || 2*(logs&region).Len() > region.Len()
	}
	// If the feed keeps no values, mirrors get them from any majority, which must have them.
	return many && s.cover.Writable(logs) && !ns.Feed.KeysOnly && !ns.Conditional
}

// previewNeed returns how many logs must have a row at most, for a preview to emit it without a quorum read. A region that is cut off has
// no majority, and would otherwise read every key that is written. It returns 0 if too few logs answer for a preview.
func (r *reader) previewNeed() uint8 {
	need := r.namespace.N
	if !r.everyVnode(r.answers, func(logs quorum.Set) bool {
		need = min(need, logs.Len())
		return r.worthPreview(logs)
	}) {
		return 0
	}
	return uint8(need)
}

func fallbackOf(preview bool) kvv1.Fallback {
	if preview {
		return kvv1.Fallback_FALLBACK_REACHABLE
	}
	return kvv1.Fallback_FALLBACK_COMPLETE
}

// switchPreview begins or ends a preview if the state of the watch's reader calls for that. The watch then needs another reader.
func (w *watch) switchPreview(ctx context.Context, state readerState) (switched bool) {
	switch {
	case state.needsPreview && !w.inOrder:
		w.beginPreview(w.resumeToken, state.stalled)
		return true
	case state.covered:
		w.endPreview()
		_ = w.wait(ctx, nil) // other readers may not have noticed yet; the next call fails if ctx has ended
		return true
	case w.preview != nil:
		w.preview.why = cmp.Or(state.uncovered, w.preview.why)
	}
	return false
}

func (w *watch) beginPreview(held resumeToken, why string) {
	w.detach()
	w.dropReader()
	w.preview, w.allRead, w.due = &preview{held, why}, w.watermark, true
}

func (w *watch) endPreview() {
	w.detach()
	w.dropReader()
	w.resumeToken, w.preview = w.preview.held, nil
}
