package redis

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// written is a write that was acknowledged, with how many replicas had it then.
type written struct {
	namespace string
	key       []byte
	version   client.Version
	count, n  int
}

// writes are those of a connection that not all replicas had when they were acknowledged.
type writes struct {
	late []written
	// least is the lowest count of those that did not fit since the last WAIT, or 0.
	least int
}

// maxLate bounds the writes whose replicas WAIT can still count.
const maxLate = 10_000

func (w *writes) add(more []written) {
	for _, m := range more {
		switch {
		case m.count >= m.n:
		case len(w.late) >= maxLate:
			if w.least == 0 || m.count < w.least {
				w.least = m.count
			}
		default:
			w.late = append(w.late, m)
		}
	}
}

// note remembers a write for WAIT and for local reads.
func (c *call) note(key []byte, r client.Receipt, err error) {
	if err == nil {
		c.writtenAt = hlc.Timestamp(r.Version.Timestamp)
	}
	if err == nil && r.Acknowledged < r.N {
		c.wrote = append(c.wrote, written{c.namespace, bytes.Clone(key), r.Version, r.Acknowledged, r.N})
	}
}

// WAIT asks again after waitPollInterval, and no longer than waitMost even if it may wait for ever.
const (
	waitPollInterval = 10 * time.Millisecond
	waitMost         = time.Minute
)

// wait serves WAIT.
func wait(c *call) any {
	replicas, refused := c.awaitReplicas(c.args[1], c.args[2])
	if refused != "" {
		return refused
	}
	return replicas
}

// waitAOF serves WAITAOF. A replica acknowledges a write only after it has synced it, so the numbers are those of WAIT. The first of
// them stands for the copy that WAIT does not count.
func waitAOF(c *call) any {
	local, ok := engine.Integer(c.args[1])
	if !ok {
		return errNotAnInteger
	}
	if local < 0 || local > 1 {
		return engine.Error("ERR value is out of range, value must between 0 and 1")
	}
	if want, ok := engine.Integer(c.args[2]); !ok || want < 0 {
		return engine.Error("ERR value is out of range, must be positive")
	}
	replicas, refused := c.awaitReplicas(c.args[2], c.args[3])
	if refused != "" {
		return refused
	}
	return []any{1, replicas}
}

// awaitReplicas returns how many replicas have all that this connection has written, besides one, since Redis does not count its
// primary. It waits until there are as many as the client wants.
func (c *call) awaitReplicas(wanted, milliseconds []byte) (int, engine.Error) {
	want, ok := engine.Integer(wanted)
	limit, ok2 := engine.Integer(milliseconds)
	switch {
	case !ok:
		return 0, errNotAnInteger
	case !ok2:
		return 0, "ERR timeout is not an integer or out of range"
	case limit < 0:
		return 0, "ERR timeout is negative"
	}
	timeout := min(time.Duration(min(limit, int64(waitMost/time.Millisecond)))*time.Millisecond, waitMost)
	if limit == 0 {
		timeout = waitMost
	}
	ctx, cancel := context.WithTimeout(c.ctx, timeout)
	defer cancel()
	defer c.blocks()()
	for {
		count := c.countReplicas(ctx, int(min(want, 1<<20))+1)
		if int64(count-1) >= want || ctx.Err() != nil || c.stopping.Err() != nil {
			c.writes.least = 0
			return max(count-1, 0), ""
		}
		select {
		case <-ctx.Done():
		case <-time.After(waitPollInterval):
		}
	}
}

// countReplicas returns how many replicas have all late writes. It asks them again only while there are less than enough.
func (c *call) countReplicas(ctx context.Context, enough int) int {
	least := c.replicas()
	if c.writes.least > 0 {
		least = min(least, c.writes.least)
	}
	kept := c.writes.late[:0]
	for _, w := range c.writes.late {
		if w.count < enough && ctx.Err() == nil {
			w.count = max(w.count, c.copies(ctx, w))
		}
		least = min(least, w.count)
		if w.count < w.n {
			kept = append(kept, w)
		}
	}
	c.writes.late = kept
	return least
}

// replicaTimeout is how long a replica may take to say what it has.
const replicaTimeout = time.Second

// copies returns how many replicas have a write or a later one.
func (c *call) copies(ctx context.Context, w written) int {
	t := c.cfg.Topology()
	ns := t.Namespace(w.namespace)
	if ns == nil {
		return 0 // it was dropped, and the write with it
	}
	ctx, cancel := context.WithTimeout(ctx, replicaTimeout)
	defer cancel()
	var asked sync.WaitGroup
	var count atomic.Int64
	for _, s := range t.Slots(t.VnodeOf(ns, w.key), ns.N) {
		if !c.cfg.Alive(s.Read) { // a hung replica would delay the next question to those that only lag
			continue
		}
		asked.Go(func() {
			v, err := c.db().Get(ctx, w.key, client.Namespace(w.namespace), clientopt.Raw(), client.FromReplica(fmt.Sprintf("#%d", s.Read)))
			if (err == nil || errors.Is(err, client.ErrNotFound)) && v.Receipt.Version.Compare(w.version) >= 0 {
				count.Add(1)
			}
		})
	}
	asked.Wait()
	return int(count.Load())
}
