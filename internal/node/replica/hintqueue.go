package replica

import (
	"context"

	"github.com/kvasirdb/kvasir/internal/node/storage"
)

const (
	// hintQueueBatches is how many batches of hints may wait for a commit of their own. Beyond that their vnodes are
	// marked dirty instead.
	hintQueueBatches = 4096
	// hintCommitBytes is the size from which no more hints are added to a commit.
	hintCommitBytes = 4 << 20
)

// hintQueue holds what Run has to write, in order. Batches beyond hintQueueBatches only have dirty marks. Their number is
// bounded by that of the writes, which wait for them.
type hintQueue struct {
	batches []hintBatch
	full    int // batches with hints
}

// hintBatch is what one call of Keep wants written.
type hintBatch struct {
	hints []storage.Hint
	lost  []storage.Place
	done  func(kept bool)
}

// Keep keeps writes for a target, in a commit of their own. It does not block. Once the hints are on disk, or
// the marks for those that are not kept, Run calls done, which must not block, and says whether all are kept.
func (h *Hints) Keep(target uint64, writes []storage.Write, done func(kept bool)) {
	h.mu.Lock()
	batch := hintBatch{done: done}
	batch.hints, batch.lost = h.reserve(target, writes)
	q := &h.mu.queue
	if len(batch.hints) > 0 && q.full >= hintQueueBatches {
		h.remove(batch.hints)
		batch.lost = h.lose(LossQueue, batch.lost, batch.hints...)
		batch.hints = nil
	}
	if len(batch.hints) > 0 {
		q.full++
	}
	q.batches = append(q.batches, batch)
	h.mu.Unlock()
	select {
	case h.wake <- struct{}{}:
	default:
	}
}

// Run writes what Keep has queued, until ctx ends and the queue is empty.
func (h *Hints) Run(ctx context.Context) error {
	for {
		if batches := h.next(); len(batches) > 0 {
			h.write(batches)
			continue
		}
		select {
		case <-h.wake:
		case <-ctx.Done():
			if h.Queued() == 0 {
				return nil
			}
		}
	}
}

// next takes the batches of the next commit from the queue.
func (h *Hints) next() []hintBatch {
	h.mu.Lock()
	defer h.mu.Unlock()
	q := &h.mu.queue
	n, size := 0, int64(0)
	for ; n < len(q.batches) && size < hintCommitBytes; n++ {
		for _, hint := range q.batches[n].hints {
			size += hint.SizeBytes()
		}
		if len(q.batches[n].hints) > 0 {
			q.full--
		}
	}
	batches := q.batches[:n:n]
	if q.batches = q.batches[n:]; len(q.batches) == 0 {
		q.batches = nil
	}
	return batches
}

// write stores batches, and calls their done functions. Hints are lost if the disk has no space for them. Marks
// are small, and stored as long as anything is.
func (h *Hints) write(batches []hintBatch) {
	var hints []storage.Hint
	var lost []storage.Place
	for _, l := range batches {
		hints = append(hints, l.hints...)
		lost = append(lost, l.lost...)
	}
	var err error
	if len(hints) > 0 {
		if err = h.commit(hints); err != nil {
			h.mu.Lock()
			lost = h.lose(LossDisk, lost, hints...)
			h.mu.Unlock()
		}
		h.Settle(hints, err == nil)
	}
	if len(lost) > 0 {
		if err := h.store.Dirty.Mark(h.wall(), lost...); err != nil {
			h.logger.Error("cannot mark vnodes as dirty", "err", err)
		}
	}
	for _, l := range batches {
		l.done(len(l.lost) == 0 && (len(l.hints) == 0 || err == nil))
	}
}

func (h *Hints) commit(hints []storage.Hint) error {
	c, err := h.store.Apply(nil, hints)
	if err != nil {
		return err
	}
	return c.Wait()
}

// Queued returns how many batches wait to be written.
func (h *Hints) Queued() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.mu.queue.batches)
}
