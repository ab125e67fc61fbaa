package redis

import (
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// path is a way to run a program.
type path uint8

const (
	// direct runs it here, and sends a request for each use of a key. That is the fastest way for GET, SET, INCR and the like, and the only
	// one in an ordinary namespace. It is not atomic for several keys, or for one that is named twice, so a conditional namespace
	// takes it only for one use.
	direct path = iota
	// round runs it within a Paxos round, at the node that has the rounds of its key or partition. If it uses several shards, a transaction
	// across these takes the place of the round.
	round
	// transaction runs it here, as an optimistic transaction.
	transaction
)

// plan returns the paths to try, in order. The next one is taken if one cannot run the program, and has written nothing. ns is nil if this
// node does not know the namespace; the cluster then decides.
func plan(p *engine.Program, f engine.Footprint, ns *topology.Namespace) []path {
	conditional, lone, writes := ns != nil && ns.Conditional, !p.Multi && len(p.Commands) == 1, f.Any.Has(engine.Writes)
	shared := conditional && fitsRound(ns.Partition, f.Keys)
	switch {
	case lone && f.All.Has(engine.Direct) && f.Mentions <= 1 && !(shared && f.Any.Has(engine.Edits)):
		return []path{direct}
	case lone && !conditional && f.All.Has(engine.Plain): // nothing but strings can be there
		return []path{direct}
	case !conditional || f.Any.Has(engine.Connection) || f.Any.Has(engine.Channels) && !writes: // it needs the connection, or other rights
		return []path{transaction}
	case shared && (writes || !f.All.Has(engine.Direct) || f.Any.Has(engine.AllKeys) || !fitsTransaction(f)):
		return []path{round, transaction}
	case shared: // reads of declared strings need a round only if they are too large for a transaction
		return []path{transaction, round}
	case writes && len(f.Keys) == 1:
		return []path{round, transaction}
	}
	return []path{transaction}
}

// fitsRound reports whether the path round takes a program on some stored keys, with all limits of a partition.
func fitsRound(rule partition.Rule, keys [][]byte) bool {
	if rule.Shards() > 0 {
		return true
	}
	_, shared := rule.OfAll(keys)
	return shared
}

func fitsTransaction(f engine.Footprint) bool {
	size := 0
	for _, key := range f.Keys {
		size += len(key)
	}
	return len(f.Keys) <= txn.MaxKeys && size <= txn.MaxKeyBytes && f.Bytes <= txn.MaxBytes
}
