package handoff

import (
	"context"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
)

// waitsForSpace is what a vnode reports while its filling is paused.
const waitsForSpace = "paused, because the node has too little free disk space: add a node or disk space"

// awaitSpace waits while the disk has no space for a job's records. It fails if the job is withdrawn meanwhile, as by an abort. The
// job keeps its unfinished file while it waits. If it gave that up, the freed space would let it begin again and again.
func (f *Filler) awaitSpace(ctx context.Context, j job) error {
	if f.hasSpace(j) {
		return nil
	}
	defer f.cfg.Assignments.updateProgress(j.assignment, func(p *progress) { p.waitsFor = "" })
	for !f.hasSpace(j) {
		if f.cfg.Assignments.all()[j.place()] != j.assignment {
			return errReassigned
		}
		f.cfg.Assignments.updateProgress(j.assignment, func(p *progress) { p.waitsFor = waitsForSpace })
		pause(ctx, time.Second)
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	return nil
}

// hasSpace reports whether a job may store records. A new replica leaves the reserve to clients. A replica that the node already holds
// only gets the writes that it has missed, so it may use the reserve as those would have.
func (f *Filler) hasSpace(j job) bool {
	disk := &f.cfg.Store.Disk
	if disk.RefusesRecords() != "" {
		return false
	}
	return j.Keep || !disk.Space().Low() || mutant.On("fill-takes-the-reserve")
}
