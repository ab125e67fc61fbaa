package redis

import (
	"cmp"
	"context"
	"encoding/binary"
	"io"
	"math"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/varint"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/waiting"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// A blocking command is a series of tries, each of which either takes effect or writes nothing. Between them the connection waits for a
// hint. Neither its timeout nor its client's leaving ends a try, so no job is popped after the client was told that there was none.

// The reply of a try that has found nothing is blockedMark, with which no reply of Redis begins, then the timeout and the words of
// engine.Blocked.
const blockedMark = 0

func appendBlocked(b []byte, blocked engine.Blocked) []byte {
	b = binary.AppendUvarint(append(b, blockedMark), uint64(blocked.TimeoutMillis))
	for _, word := range blocked.Args {
		b = varint.AppendBytes(b, word)
	}
	return b
}

// awaits reports whether the command may wait for keys.
func (c *command) awaits(args [][]byte) bool {
	if c == nil || c.data == nil || !c.fits(args) {
		return false
	}
	keys, _ := c.data.Awaited(args)
	return len(keys) > 0
}

func (c *conn) waitingKeys(keys ...[]byte) []waiting.Key {
	return topology.Convert(keys, func(key []byte) waiting.Key { return waiting.KeyOf(c.namespace, key) })
}

func (c *call) block() {
	keys, shares := c.def.data.Awaited(c.args)
	w, began := c.waiters.Join(c.waitingKeys(keys...), shares), time.Now()
	defer w.Leave()
	in := varint.Reader{Rest: c.tryKeys(keys, false)}
	if in.Rest == nil {
		return
	}
	timeout := cmp.Or(duration(int64(in.Number())), duration(math.MaxInt64))
	for i := 0; len(in.Rest) > 0; i++ {
		c.args[i] = in.Bytes()
	}
	ctx, cancel := context.WithDeadline(c.stopping, began.Add(timeout))
	defer cancel()
	defer c.in.watch(cancel)()
	c.blocked.Add(1)
	defer c.blocked.Add(-1)
	for c.waitUnlocked(ctx, w) {
		if c.tryKeys(keys, true) == nil {
			return
		}
	}
	if c.done = ctx.Err() == context.Canceled; !c.done { // if the node stops, the client connects to another
		c.nullArray()
	}
}

// waitUnlocked lets the connection get its messages meanwhile.
func (c *call) waitUnlocked(ctx context.Context, w *waiting.Waiter) bool {
	c.unlockWrites()
	defer c.lockWrites()
	return w.Wait(ctx)
}

// tryKeys answers and returns nil, or returns what follows blockedMark. A pop over several partitions tries one key at a time: as
// transactions, the pops of many workers would refuse each other.
func (c *call) tryKeys(keys [][]byte, woken bool) (blocked []byte) {
	ns := c.cfg.Topology().Namespace(c.namespace)
	if ns == nil || !ns.HasHeads() || c.withinPartition(c.def.keys(c.args)) {
		return c.try(c.args, keys, woken)
	}
	if c.def.data.PopFrom(c.args, nil) == nil {
		if blocked = c.try(c.args, keys, woken); blocked == nil {
			return nil
		}
		for i := range keys { // a transaction has not told their rounds. If this fails, there are only no hints
			_, _, _ = c.inRound(c.ctx, &program{awaits: c.waitingKeys(keys[i])}, ns, keys[i:i+1], false)
		}
		return blocked
	}
	for i, key := range keys {
		if blocked = c.try(c.def.data.PopFrom(c.args, key), keys[i:i+1], woken); blocked == nil {
			break
		}
	}
	return blocked
}

func (c *call) try(args, awaited [][]byte, woken bool) (blocked []byte) {
	switch s, err := c.runStep(c.needs(args), &program{commands: [][][]byte{args}, awaits: c.waitingKeys(awaited...), woken: woken}); {
	case err != nil:
		c.fail(err)
	case s.b[0] == blockedMark:
		return s.b[1:]
	default:
		c.answerWith(s)
	}
	return nil
}

// signalReady sends the hints of a step that has taken effect, and wake receives them.
func (s *step) signalReady() {
	if len(s.ready) > 0 {
		s.outer.cfg.Hub.Signal(s.ready)
	}
}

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
