package backups

import (
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// This file fits the records of a backup to the namespace or the file that they are restored into.

// kind returns the kind of the new namespace.
func (r *restore) kind() (kind backup.Kind) {
	if r.file == "" {
		kind = r.point.Namespace.Kind
	}
	if r.partition != "" {
		kind.Rule, _ = partition.Parse(r.partition) // validate has checked it
	}
	kind.Conditional = kind.Conditional || r.conditional
	return kind
}

// checkFit refuses a restore that would fail midway, or would store something else than what was backed up.
func (r *restore) checkFit(ctx context.Context) error {
	p := r.point
	err := backup.CheckFit(r.from.RecordsAt(ctx, p, []byte(r.prefix)), p.Namespace.Kind, r.kind(), r.labels == "" && p.Backup.MayHaveLabels(p.Namespace))
	if errors.Is(err, backup.ErrLabel) {
		return fmt.Errorf("%w\nName another backup than %s, or restore the other keys with --labels skip. If such values are strings of your own, use --labels keep", err, p.Backup.ID)
	}
	return err
}

// unusable reports whether a restore from the same backup would fail again.
func unusable(err error) bool {
	return adviceOnDamage(err) != "" || errors.Is(err, backup.ErrLabel) || errors.Is(err, backup.ErrUnfit)
}

// records returns what is to be restored, from a key on at which a part begins.
func (r *restore) records(ctx context.Context, start []byte) iter.Seq2[backup.Record, error] {
	ns := r.point.Namespace
	read := func(prefix []byte) iter.Seq2[backup.Record, error] {
		return r.from.RecordsAtFrom(ctx, r.point, prefix, start)
	}
	records := read([]byte(r.prefix))
	if ns.Kind.HasCollections() {
		records = backup.WithPages(read, []byte(r.prefix), r.kind())
	}
	if r.labels == "keep" || !r.point.Backup.MayHaveLabels(ns) && !ns.MayInheritLabels() {
		return records
	}
	return func(yield func(backup.Record, error) bool) {
		labels, example := 0, ""
		for rec, err := range records {
			if rec.LooksLikeLabel() {
				if labels, example = labels+1, string(rec.Key); r.labels == "skip" {
					r.term.Warn("left out key %q of namespace %s, which has only the label %s", rec.Key, ns.Name, rec.Value)
					continue
				}
			}
			if !yield(rec, err) {
				return
			}
		}
		if labels > 0 && r.labels == "" {
			r.term.Warn("namespace %s has %s in the form of a label, such as that of key %q. If an older kvctl has made backups in this target, "+
				"such a value may be all that is left of a collection: --labels skip leaves them out", ns.Name, display.Plural(labels, "value"), example)
		}
	}
}
