package redis

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/varint"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/redis/waiting"
)

// A blocking command is a series of tries, each of which either takes effect or takes nothing away. Between them the connection waits for
// a hint. Neither its timeout nor its client's leaving ends a try, so no job is popped after the client was told that there was none.

func waitingKeys(namespace string, stored ...[]byte) []waiting.Key {
	return topology.Convert(stored, func(key []byte) waiting.Key { return waiting.KeyOf(namespace, key) })
}

func (c *call) block() any {
	keys, streams := c.def.Awaited(c.args)
	rivals := c.def.Demand(c.args) + c.def.Rivals(c.args)
	w, began, inVain := c.waiters.Join(c.namespace, c.database.StoredAll(keys), rivals, streams), time.Now(), false
	defer func() { w.Leave(inVain) }()
	r, err := c.tryKeys(keys, false)
	blocked := r.Blocked()
	if blocked == nil {
		return c.replyOf(r, err)
	}
	copy(c.args, blocked.Args)
	ctx, cancel := context.WithDeadline(c.stopping, began.Add(duration(cmp.Or(blocked.TimeoutMillis, math.MaxInt64))))
	defer cancel()
	defer c.in.watch(cancel)()
	ctx, endUnblockable := c.unblockable(ctx)
	defer endUnblockable()
	defer c.blocks()()
	for c.waitUnlocked(ctx, w, blocked.RetryMillis(len(c.args))) {
		r, err = c.tryKeys(keys, true)
		blocked = r.Blocked()
		if blocked == nil {
			return c.replyOf(r, err)
		}
	}
	inVain = true
	if reply := unblockedReply(ctx); reply != nil {
		return reply
	}
	if c.done = ctx.Err() == context.Canceled; c.done { // if the node stops, the client connects to another
		return engine.Encoded(nil)
	}
	return engine.NullArray{}
}

// waitUnlocked reports whether the command should try again: after a hint, or after retryMillis unless that is 0. The connection gets its
// messages meanwhile.
func (c *call) waitUnlocked(ctx context.Context, w *waiting.Waiter, retryMillis int64) bool {
	c.unlockWrites()
	defer c.lockWrites()
	if retryMillis == 0 {
		return w.Wait(ctx)
	}
	untilRetry, cancel := context.WithTimeout(ctx, duration(retryMillis))
	defer cancel()
	return w.Wait(untilRetry) || ctx.Err() == nil
}

// awaits returns the keys for which the command wants hints.
func (c *call) awaits(stored ...[]byte) []waiting.Key {
	keys := waitingKeys(c.namespace, stored...)
	if c.def.AwaitsGrowth(c.args) {
		return append(keys, engine.GrowthOf(keys[0]))
	}
	return keys
}

// tryKeys tries the command once. A pop over several partitions that are no shards tries one key at a time: as optimistic transactions, the
// pops of many workers would refuse each other.
func (c *call) tryKeys(keys [][]byte, woken bool) (r engine.Result, err error) {
	switch c.awaitHold(); {
	case !c.hasCollections() || c.withinPartition(c.database.StoredAll(c.def.Keys(c.args))):
		return c.try(c.args, keys, woken)
	case c.def.PopFrom(c.args, nil) == nil:
		r, err = c.try(c.args, keys, woken)
		if r.Blocked() != nil && c.askForHints(keys) && !woken { // a write may have come before the request for hints
			return c.try(c.args, keys, woken)
		}
		return r, err
	case c.rule().Shards() > 0: // the first key has priority, and idle workers lock nothing
		r, err = c.try(c.def.PopFrom(c.args, keys[0]), keys[:1], woken)
		if r.Blocked() != nil && c.askForHints(keys[1:]) {
			return c.try(c.args, keys, woken)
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

// askForHints tells the rounds of some keys that the command waits, which a transaction does not do. It reports whether one of the keys may
// have a value.
func (c *call) askForHints(keys [][]byte) (mayHaveValue bool) {
	rule, byPartition := c.rule(), map[string][][]byte{}
	for _, key := range c.database.StoredAll(keys) {
		p, _ := rule.Of(key)
		byPartition[string(p)] = append(byPartition[string(p)], key)
	}
	for _, stored := range byPartition {
		r, _, err := c.inRound(probeOf(stored, c.awaits(stored...)), engine.Footprint{Keys: stored})
		hasValue := slices.ContainsFunc(slices.Collect(r.States), func(s waiting.State) bool { return s != 0 })
		mayHaveValue = mayHaveValue || hasValue || err != nil
	}
	return mayHaveValue
}

// probeOf returns the program that replies with the states of some stored keys, and asks for hints.
func probeOf(keys [][]byte, awaits []waiting.Key) *engine.Program {
	return &engine.Program{Probes: true, Awaits: awaits, Watches: topology.Convert(keys, func(key []byte) engine.Watch { return engine.Watch{Key: key} })}
}

func (c *call) try(args, awaited [][]byte, woken bool) (engine.Result, error) {
	p := c.program(args)
	p.Awaits, p.Woken = c.awaits(c.database.StoredAll(awaited)...), woken
	return c.execute(p, p.Footprint())
}

// wake receives the hints of a program that has taken effect.
func (s *Server) wake(ready []byte) {
	for in := (varint.Reader{Rest: ready}); len(in.Rest) > 0; {
		s.waiters.Wake(waiting.Key(in.Number()))
	}
}

// maxProbedKeys is how many keys one program probes.
const maxProbedKeys = 1000

// probe finds the waiters whose hints were lost, with one program for each partition. That also keeps the hints coming.
func (s *Server) probe(ctx context.Context) {
	type place struct{ namespace, partition string }
	t, due := s.cfg.Topology(), map[place][][]byte{}
	for _, p := range s.waiters.Due() {
		at := place{namespace: p.Namespace}
		if ns := t.Namespace(p.Namespace); ns != nil {
			at.partition = string(ns.RegisterOf(p.Key))
		}
		due[at] = append(due[at], p.Key)
	}
	var probes errgroup.Group
	probes.SetLimit(keysAtOnce)
	for at, all := range due {
		for keys := range slices.Chunk(all, maxProbedKeys) {
			probes.Go(func() error { return s.probeKeys(ctx, at.namespace, keys) })
		}
	}
	_ = probes.Wait() // the waiters meet the error themselves
}

func (s *Server) probeKeys(ctx context.Context, namespace string, keys [][]byte) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*waiting.ProbeInterval)
	defer cancel()
	p := probeOf(keys, waitingKeys(namespace, keys...))
	var r engine.Result
	if ns := s.cfg.Topology().Namespace(namespace); ns != nil && ns.HasHeads() {
		r, _, err = runInRound(ctx, &s.cfg, ns, p, keys, false)
	}
	states := slices.Collect(r.States)
	for i, k := range p.Awaits {
		if i < len(states) {
			s.waiters.Found(k, states[i])
		} else { // the probe has failed, or the namespace has no partitions
			s.waiters.Wake(k)
		}
	}
	return err
}
