package feed

import (
	"cmp"
	"context"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// catchUpTimeSlice is how long a watch may keep its catch-up reader while all of them are in use.
const catchUpTimeSlice = 5 * time.Second

// catchUp delivers the next batch to a watch that cannot attach to the shared reader, or waits briefly for a reader of its own.
func (w *watch) catchUp(ctx context.Context, ns *topology.Namespace) error {
	r := w.catchUpReader(ctx, ns)
	if r == nil {
		return cmp.Or(ctx.Err(), w.keepAlive(""))
	}
	b, err := w.nextOf(ctx, r)
	if err != nil {
		return err
	}
	if w.addAll(b.ordered) {
		w.dropReader()
		return w.flush("")
	}
	w.due = w.due || len(w.changes) > 0 && b.position != w.position
	w.position = b.position
	w.hurry(ns)
	state := r.state()
	// Under heavy load a watch may never catch up, so it has to yield. A time slice without progress would only be repeated,
	// but a reader that waits for replicas must not hold up other watches.
	if len(w.catchUpSlots) == maxCatchUpReaders && time.Since(w.catchUpBegan) > catchUpTimeSlice && (w.watermark > r.began || state.stalled != "") {
		w.dropReader()
	}
	// The shared reader also has other vnodes. While these have no cover, it would send the watch back into a preview.
	if state.covered && w.shared != nil {
		shared, _, _ := w.shared.state()
		state.covered = shared.covered
	}
	if err = w.flush(state.stalled); err == nil {
		w.switchPreview(ctx, state)
	}
	return err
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

// catchUpReader returns the watch's own reader, or nil if it has none and no slot becomes free soon.
func (w *watch) catchUpReader(ctx context.Context, ns *topology.Namespace) *reader {
	if r := w.own.Load(); r != nil {
		return r
	}
	if w.ticket == nil {
		w.ticket = w.queueForSlot(ctx)
	}
	select {
	case granted := <-w.ticket.granted:
		if w.leaveQueue(); !granted {
			return nil
		}
	case <-time.After(closeInterval):
		w.moved = time.Now()
		return nil
	case <-ctx.Done():
		return nil
	}
	keys := w.keys
	if w.labels {
		keys = keys.ofUsers(w.rule)
	}
	r := w.newReader(w.origin, ns, keys, w.position)
	r.keysOnly, r.preview = w.req.GetKeysOnly(), w.preview != nil
	w.own.Store(r)
	w.catchUpBegan = time.Now()
	return r
}

// ticket is a place in the queue for Service.catchUpSlots. A watch has to interrupt its wait for heartbeats. If it lost its place each
// time, the same watches could get the readers again and again.
type ticket struct {
	// granted yields true with a slot, or is closed if the watch has missed its turn: its consumer may block a heartbeat.
	granted chan bool
	cancel  context.CancelFunc
}

func (s *Service) queueForSlot(ctx context.Context) *ticket {
	ctx, cancel := context.WithCancel(ctx)
	t := &ticket{make(chan bool), cancel}
	s.running.Go(func() {
		defer close(t.granted)
		select {
		case s.catchUpSlots <- struct{}{}:
		case <-ctx.Done():
			return
		}
		select {
		case t.granted <- true:
			return
		case <-time.After(closeInterval):
		case <-ctx.Done():
		}
		<-s.catchUpSlots
	})
	return t
}

func (w *watch) leaveQueue() {
	if w.ticket != nil {
		w.ticket.cancel()
		w.ticket = nil
	}
}

// endCatchUp gives up the watch's reader, or its place in the queue for one.
func (w *watch) endCatchUp() {
	w.leaveQueue()
	w.dropReader()
}

// dropReader lets another watch read. Any goroutine may call it.
func (w *watch) dropReader() {
	if w.own.Swap(nil) != nil {
		<-w.catchUpSlots
	}
}
