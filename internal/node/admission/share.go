package admission

import (
	"time"

	"github.com/kvasirdb/kvasir/internal/node/fairshare"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
)

// This file has a request wait for its namespace's fair share of the node.

// scanCost is what a page costs besides its bytes: replicas search all their vnodes for it.
const scanCost = 16

// AwaitShare returns when the request has its place in the window. If its turn does not come in time, or too much waits already, it
// continues without: the node is then overloaded, which is the business of the limiters.
func (t *Ticket) AwaitShare(startBy time.Time) {
	if t.StandInLine(startBy) {
		t.c.cfg.Window.Overdraw(&t.share)
	}
	if t.HasShare() {
		t.turn = time.Now()
	}
}

// HasShare reports whether the request has asked for a place in the window.
func (t *Ticket) HasShare() bool { return t.share.Cost() > 0 }

// StandInLine is the part of AwaitShare that a write may call before it gets its version, and reports whether it still waits. An early
// version would be overtaken by those of other coordinators, and the write would have to be made twice.
func (t *Ticket) StandInLine(startBy time.Time) (waits bool) {
	if (!t.HasShare() && !t.joinLine()) || t.inLineUntil.IsZero() {
		return false
	}
	window, began := t.c.cfg.Window, time.Now()
	until := t.patience(startBy)
	if t.inLineUntil.Before(until) {
		until = t.inLineUntil
	}
	for waits = window.Waits(&t.share); waits && time.Now().Before(until) && !t.over(); waits = window.Waits(&t.share) {
		t.waiter.Wait(until)
	}
	t.waiter.Times().Of[slowlog.Share] += time.Since(began)
	if !waits {
		t.inLineUntil = time.Time{}
	}
	return waits
}

// joinLine asks for a place if the window is in use, and reports whether the request has to wait. The size of its reply is taken to be the
// usual one.
func (t *Ticket) joinLine() bool {
	window := t.c.cfg.Window
	if t.account == nil || !window.Active() {
		return false
	}
	cost := fairshare.Cost(t.Keys, t.Bytes+t.account.ReplyBytes[t.Kind].Get())
	if t.Kind == Scan {
		cost += scanCost
	}
	if window.Enter(&t.share, t.namespace.ID, cost, t.waiter.Wake) {
		return false
	}
	t.inLineUntil = time.Now()
	if _, wanted := window.Held(t.namespace.ID); wanted <= fairshare.Cost(0, t.c.cfg.MaxQueuedBytes) {
		t.inLineUntil = t.patience(time.Time{})
	}
	return true
}

// Linger keeps the place in the window after Leave, until ended is called or a time has come.
// REQUIRES: t.HasShare().
func (t *Ticket) Linger(until time.Time) (ended func()) {
	return t.c.cfg.Window.Linger(&t.share, t.turn, until)
}
