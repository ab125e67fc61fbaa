package crossing

import (
	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// This file observes the requests of the Go client, gRPC and HTTP that depend on the kind of their namespace.

// ObserveCall notes a program of KVService.Redis. Unlike one from the Redis port, it can leave the partition of its key only for another shard.
func (s *Sampler) ObserveCall(namespace string, key []byte, p *engine.Program) {
	m := s.of(namespace)
	if m == nil {
		return
	}
	keys := append([][]byte{key}, p.Footprint().Keys...)
	m.note(func() string { return "gRPC " + nameOf(p) }, nil, func(rule partition.Rule) verdict {
		if !rule.Groups() {
			return verdict{failure: "the call Redis needs a partition rule other than key", keys: keys[:1]}
		}
		switch other := outsider(rule, key, keys); {
		case other == nil:
			return verdict{}
		case rule.IsKeyspace():
			return verdict{crosses: true, keys: [][]byte{key, other}}
		default:
			return verdict{failure: "the call Redis must stay within one partition", keys: [][]byte{key, other}}
		}
	})
}

// ObserveScannedRanges notes a transaction that has scanned some ranges.
func (s *Sampler) ObserveScannedRanges(namespace string, ranges []caspaxos.ScannedRange) {
	m := s.of(namespace)
	if m == nil {
		return
	}
	m.observed.Add(1)
	start := ranges[0].Start
	m.note(func() string { return "scan in a transaction" }, start, func(rule partition.Rule) verdict {
		if _, within := rule.OfRanges(ranges); within || rule.IsKeyspace() {
			return verdict{}
		}
		return verdict{failure: "its ranges must stay within one partition", keys: [][]byte{start}}
	})
}

// ObserveQuorum notes a request whose quorum names a place, such as quorum@local.
func (s *Sampler) ObserveQuorum(namespace string, q quorum.Spec) {
	m := s.of(namespace)
	if m == nil || !m.wanted.Conditional {
		return
	}
	m.observed.Add(1)
	m.note(func() string { return "a request with the quorum " + q.String() }, nil, func(partition.Rule) verdict {
		return verdict{failure: "a conditional namespace needs majorities of all replicas"}
	})
}
