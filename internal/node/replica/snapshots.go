package replica

import (
	"errors"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// This file has what a replica does for snapshots. The numbers of rules are those of internal/core/snapshot/DESIGN.md.

// applyAfterHolds applies a group of writes. Those of a namespace that is being captured wait for the end of its hold (rule 3).
func (f *frame) applyAfterHolds(g writeGroup, began time.Time) {
	for {
		// A promise or a capture that begins from here on waits until the records are visible.
		applying := f.cfg.Store.GC.BeginApply()
		var held []*replicav1.Call
		var released <-chan struct{}
		g.calls = slices.DeleteFunc(g.calls, func(c *replicav1.Call) bool {
			hold := f.cfg.Images.Holds(c.GetApply().GetNamespace())
			if hold == nil || mutant.On("snapshot-without-hold") {
				return false
			}
			held, released = append(held, c), hold
			return true
		})
		f.applyGroup(g, began, applying)
		if len(held) == 0 {
			return
		}
		<-released
		g.calls = held
	}
}

// track says whether a record makes its key pending (rule 1), and notes the parent of a proposal (rule 5).
func (f *frame) track(w *storage.Write, ns *topology.Namespace, op *replicav1.Apply) {
	if !ns.Conditional || f.topology.Version < topology.VersionSnapshots {
		return
	}
	if _, isCopy := f.topology.Copy(w.Vnode, ns.ID, f.cfg.Self); isCopy {
		return
	}
	w.Pending = storage.PendingIfUnfinished
	if !w.Repair && !w.NoBallot {
		w.Pending = storage.PendingProposal
	}
	if op.GetSource() == replicav1.Source_SOURCE_FIRST_HAND && !w.NoBallot {
		f.cfg.Images.NoteProposal(ns.ID, w.Decoded.Version, record.Version{Time: hlc.Timestamp(op.GetParentTime()), Incarnation: op.GetParentIncarnation()})
	}
}

func (f *frame) confirm(op *replicav1.Confirm) {
	f.cfg.Store.Pending.Confirm(topology.Convert(op.GetTimes(), func(at uint64) record.Version {
		return record.Version{Time: hlc.Timestamp(at), Incarnation: op.GetIncarnation()}
	})...)
}

// recordSource is the store, or an image of it.
type recordSource interface {
	ScanFew(namespace uint32, vnodes []uint32, start, end []byte, expected int, visit func(vnode uint32, key, rec []byte) bool) error
	ScanRange(r storage.Range, visit func(key, rec []byte) bool) error
}

// sourceOf returns what a scan of some vnodes reads, and a function that gives the error of that read.
func (f *frame) sourceOf(c *replicav1.Call, op *replicav1.Scan, vnodes []uint32) (_ recordSource, check func(error) error, _ error) {
	if op.GetSnapshot() != 0 {
		image, err := f.cfg.Images.At(hlc.Timestamp(op.GetSnapshot()), op.GetNamespace(), vnodes...)
		if err != nil {
			return nil, nil, err
		}
		return image, image.Check, nil
	}
	for _, v := range vnodes {
		if err := f.check(c, op.GetNamespace(), v, toRead); err != nil {
			return nil, nil, err
		}
	}
	quarantines := &f.cfg.Store.Quarantines
	version := quarantines.Version()
	return f.cfg.Store, func(err error) error {
		return errors.Join(err, quarantines.Check(version, op.GetNamespace(), vnodes...))
	}, nil
}
