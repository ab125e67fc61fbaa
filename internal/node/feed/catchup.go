package feed

import (
	"cmp"
	"context"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// This file serves a watch that has no seat at the tail, and so needs one of the few readers of the node.

// catchUpTimeSlice is after how long a watch gives its reader back, if all are in use.
const catchUpTimeSlice = 5 * time.Second

// catchUp tells the next batch of the watch's own reader, or waits a moment for such a reader.
func (w *watch) catchUp(ctx context.Context, ns *topology.Namespace) error {
	r := w.catchUpReader(ctx, ns)
	if r == nil {
		return cmp.Or(ctx.Err(), w.keepAlive(""))
	}
	b, err := w.nextOf(ctx, r)
	if err != nil {
		return err
	}
	for _, c := range b.ordered {
		w.add(c)
	}
	w.due = w.due || len(w.changes) > 0 && b.position != w.position
	w.position = b.position
	// Under a heavy load no watch may ever get from here to the tail. A turn that has brought nothing would only be repeated.
	if len(w.catchUpSlots) == maxCatchUpReaders && time.Since(w.catchUpBegan) > catchUpTimeSlice && w.watermark > r.began {
		w.dropReader()
	}
	return w.flush(r.stalled())
}

// nextOf returns the next batch of a reader, and keeps the stream alive meanwhile. A reader may have to look up thousands of keys. A
// client that hears nothing for that long would begin the same work at another node, again and again.
func (w *watch) nextOf(ctx context.Context, r *reader) (b batch, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	done := make(chan struct{})
	go func() {
		defer close(done)
		b, err = r.next(ctx, time.Now().Add(closeInterval))
	}()
	for {
		select {
		case <-done:
			return b, err
		case <-time.After(heartbeat):
		}
		if broken := w.transmit(&kvv1.WatchResponse{}); broken != nil {
			cancel()
			<-done
			return batch{}, broken
		}
	}
}

// catchUpReader returns the reader of the watch, or nil if it has none and too many others read for a while.
func (w *watch) catchUpReader(ctx context.Context, ns *topology.Namespace) *reader {
	if r := w.own.Load(); r != nil {
		return r
	}
	select {
	case w.catchUpSlots <- struct{}{}:
	case <-time.After(closeInterval):
		w.moved = time.Now()
		return nil
	case <-ctx.Done():
		return nil
	}
	r := w.newReader(w.origin, ns, w.keys, w.position)
	r.keysOnly = w.req.GetKeysOnly()
	w.own.Store(r)
	w.catchUpBegan = time.Now()
	return r
}

// dropReader lets another watch read. Any goroutine may call it.
func (w *watch) dropReader() {
	if w.own.Swap(nil) != nil {
		<-w.catchUpSlots
	}
}
