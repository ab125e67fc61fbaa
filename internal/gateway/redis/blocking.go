package redis

import (
	"cmp"
	"context"
	"io"
	"math"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/varint"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/redis/waiting"
)

// A blocking command is a series of tries, each of which either takes effect or writes nothing. Between them the connection waits for a
// hint. Neither its timeout nor its client's leaving ends a try, so no job is popped after the client was told that there was none.

func (c *conn) waitingKeys(keys ...[]byte) []waiting.Key {
	return topology.Convert(keys, func(key []byte) waiting.Key { return waiting.KeyOf(c.namespace, key) })
}

func (c *call) block() any {
	keys, shares := c.def.Awaited(c.args)
	w, began := c.waiters.Join(c.waitingKeys(keys...), shares), time.Now()
	defer w.Leave()
	r, err := c.tryKeys(keys, false)
	blocked := r.Blocked()
	if blocked == nil {
		return c.replyOf(r, err)
	}
	copy(c.args, blocked.Args)
	ctx, cancel := context.WithDeadline(c.stopping, began.Add(duration(cmp.Or(blocked.TimeoutMillis, math.MaxInt64))))
	defer cancel()
	defer c.in.watch(cancel)()
	c.blocked.Add(1)
	defer c.blocked.Add(-1)
	for c.waitUnlocked(ctx, w) {
		if r, err = c.tryKeys(keys, true); r.Blocked() == nil {
			return c.replyOf(r, err)
		}
	}
	if c.done = ctx.Err() == context.Canceled; c.done { // if the node stops, the client connects to another
		return engine.Encoded(nil)
	}
	return engine.NullArray{}
}

// waitUnlocked lets the connection get its messages meanwhile.
func (c *call) waitUnlocked(ctx context.Context, w *waiting.Waiter) bool {
	c.unlockWrites()
	defer c.lockWrites()
	return w.Wait(ctx)
}

// tryKeys tries the command once. A pop over several partitions tries one key at a time: as transactions, the pops of many workers would
// refuse each other.
func (c *call) tryKeys(keys [][]byte, woken bool) (r engine.Result, err error) {
	switch {
	case !c.hasCollections() || c.withinPartition(c.def.Keys(c.args)):
		return c.try(c.args, keys, woken)
	case c.def.PopFrom(c.args, nil) == nil:
		r, err = c.try(c.args, keys, woken)
		for i := 0; i < len(keys) && r.Blocked() != nil; i++ { // a transaction has not told their rounds. If this fails, there are only no hints
			_, _, _ = c.inRound(&engine.Program{Awaits: c.waitingKeys(keys[i])}, engine.Footprint{Keys: keys[i : i+1]})
		}
		return r, err
	}
	for i, key := range keys {
		if r, err = c.try(c.def.PopFrom(c.args, key), keys[i:i+1], woken); r.Blocked() == nil {
			break
		}
	}
	return r, err
}

func (c *call) try(args, awaited [][]byte, woken bool) (engine.Result, error) {
	p := c.program(args)
	p.Awaits, p.Woken = c.waitingKeys(awaited...), woken
	return c.execute(p, p.Footprint())
}

// wake receives the hints of a program that has taken effect.
func (s *Server) wake(ready []byte) {
	for in := (varint.Reader{Rest: ready}); len(in.Rest) > 0; {
		s.waiters.Wake(waiting.Key(in.Number()))
	}
}

// maxAheadBytes is how much a blocked client may send before the node no longer notices that it leaves.
const maxAheadBytes = 64 << 10

// watch calls gone if the connection ends before stop is called. It keeps what the client sends meanwhile.
func (in *input) watch(gone func()) (stop func()) {
	in.waits = true                               // so read sets the deadline again
	_ = in.transport.SetReadDeadline(time.Time{}) // if it fails, so does the read
	var reading sync.WaitGroup
	reading.Go(func() {
		if _, err := io.CopyN(&in.ahead, in.transport, int64(maxAheadBytes-in.ahead.Len())); err != nil {
			gone()
		}
	})
	return func() {
		_ = in.transport.SetReadDeadline(time.Now())
		reading.Wait()
	}
}

// Read reads from the connection, beginning with what watch has kept.
func (in *input) Read(b []byte) (int, error) {
	if in.ahead.Len() > 0 {
		return in.ahead.Read(b)
	}
	return in.transport.Read(b)
}
