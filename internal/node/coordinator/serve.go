package coordinator

import (
	"context"
	"time"
)

// Limits bound a request.
type Limits struct {
	// Deadline is when the client stops waiting. Default: Config.RequestTimeout from now.
	Deadline time.Time
	// Arrived is when the request arrived. Default: now.
	Arrived time.Time
	// StartBy is the time after which a write no longer gets a version: its client may have sent it to
	// another node by then, and have written again. Default: no limit.
	StartBy time.Time
}

func (l *Limits) setDefaults() {
	if l.Deadline.IsZero() {
		l.Deadline = time.Now().Add(requestTimeout)
	}
	if l.Arrived.IsZero() {
		l.Arrived = time.Now()
	}
}

// keyRequest is a request for one key.
type keyRequest interface {
	message
	// execute returns when the request has succeeded or failed.
	execute(*run) error
	// answer tells the client what came of it. It does not block.
	answer(error)
}

// keyRun is a keyRequest that is being served.
type keyRun struct {
	run
	keyRequest
	op      operation
	arrived time.Time
	err     error
}

// serve answers a request. It does not block.
func (c *Coordinator) serve(ctx context.Context, limits Limits, op operation, q keyRequest) {
	limits.setDefaults()
	k := &keyRun{keyRequest: q, op: op, arrived: limits.Arrived}
	k.start(c, ctx, limits.Deadline, k)
}

func (k *keyRun) serve(r *run) {
	var a admission
	if a, k.err = r.c.begin(r, k.op, k, k.arrived); k.err == nil {
		k.err = k.execute(r)
		a.end(k.err)
	}
}

func (k *keyRun) answered() { k.answer(k.err) }
