package client

import (
	"context"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// hedgeDelay is how long a get may take before the client sends a hedged request to a second node.
const hedgeDelay = 150 * time.Millisecond

// sendHedged implements hedging: it sends a request to one address and, if the reply is late, also to a second one.
func (c *Client) sendHedged(ctx context.Context, req request, address string) (answered, error) {
	deadline, _ := ctx.Deadline()
	h := c.beginHedged()
	defer c.endHedged(h)
	first, second := &h.calls[0], &h.calls[1]
	if err := first.start(c, req, address, deadline); err != nil {
		return answered{}, err
	}
	for {
		select {
		case call := <-h.events:
			if call == nil {
				first.link.note(req.class, time.Now(), hedgeDelay, first.ahead) // the real time is longer, and nobody may wait for it
				others := c.candidates(req)
				if i := slices.IndexFunc(others, func(a string) bool { return a != address }); i >= 0 && c.budget.allowHedge(int(first.link.valueBytes.Load())) {
					_ = second.start(c, req, others[i], deadline) // the first one may still succeed
				}
			} else if call.running = false; call.err == nil || !first.running && !second.running {
				return c.take(call.reply, call.link.Address(), call.err)
			}
		case <-ctx.Done():
			return answered{}, kverror.AsError(ctx.Err())
		}
	}
}

// hedgedAttempt holds the calls of one attempt. Attempts are reused, so that a get needs no new channel and timer.
type hedgedAttempt struct {
	calls [2]hedgedCall
	// events receives each call that has ended, and nil from the timer. It has room for all of them.
	events chan *hedgedCall
	timer  *time.Timer
}

// beginHedged returns an attempt whose timer runs. endHedged must be called.
func (c *Client) beginHedged() *hedgedAttempt {
	if h, ok := c.idleAttempts.Get().(*hedgedAttempt); ok {
		h.timer.Reset(hedgeDelay)
		return h
	}
	h := &hedgedAttempt{}
	h.events = make(chan *hedgedCall, len(h.calls)+1)
	h.timer = time.AfterFunc(hedgeDelay, func() { h.events <- nil })
	for i := range h.calls {
		call := &h.calls[i]
		call.done = func(reply *kvv1.SessionReply, err error) {
			call.note(reply, err)
			h.events <- call
		}
	}
	return h
}

// endHedged abandons the calls that have no reply. The attempt is reused only if no event can follow: the next get would take that for its own.
func (c *Client) endHedged(h *hedgedAttempt) {
	reusable := h.timer.Stop()
	for i := range h.calls {
		if call := &h.calls[i]; call.running {
			call.link.Forget(call.id)
			reusable = false
		}
	}
	if reusable {
		h.calls[0] = hedgedCall{done: h.calls[0].done} // the second one is only used after the timer
		c.idleAttempts.Put(h)
	}
}

// hedgedCall is a call to one node. The link's goroutine sets reply and err.
type hedgedCall struct {
	done    func(*kvv1.SessionReply, error)
	link    *link
	id      uint64
	began   time.Time
	class   class
	ahead   int
	running bool
	reply   *kvv1.SessionReply
	err     error
}

func (h *hedgedCall) start(c *Client, req request, address string, deadline time.Time) (err error) {
	if h.link, err = c.link(address); err != nil {
		return err
	}
	h.began, h.class, h.ahead = time.Now(), h.link.measured(req.class), h.link.Pending()
	h.id, err = h.link.Start(c.message(req, h.link.wall), deadline, h.done)
	h.running = err == nil
	return err
}

func (h *hedgedCall) note(reply *kvv1.SessionReply, err error) {
	if h.reply, h.err = reply, err; err == nil {
		now := time.Now()
		h.link.note(h.class, now, now.Sub(h.began), h.ahead)
		h.link.valueBytes.Store(int64(len(reply.GetGet().GetValue())))
	}
}
