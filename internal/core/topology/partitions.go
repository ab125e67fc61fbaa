package topology

import (
	"fmt"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/partition"
)

// HasPartitions reports whether a namespace has a partition rule, so that vnodes may differ widely in size and load.
func (t *Topology) HasPartitions() bool {
	return slices.ContainsFunc(t.Namespaces, func(ns Namespace) bool { return ns.Partition.Groups() })
}

// WeighsPartitions is HasPartitions without the playground, which nobody has asked to change how vnodes are placed.
func (t *Topology) WeighsPartitions() bool {
	return t.HasPartitions() && slices.ContainsFunc(t.Namespaces, func(ns Namespace) bool { return ns.Partition.Groups() && ns.Name != PlaygroundNamespace })
}

// HasHeads reports whether keys of the namespace can share their Paxos rounds: see package partition.
func (ns *Namespace) HasHeads() bool { return ns.Conditional && ns.Partition.Groups() }

// IsOnePartition reports whether all keys are rows of one head, as in the kind redis.
func (ns *Namespace) IsOnePartition() bool { return ns.Conditional && ns.Partition == partition.None }

// IsRow reports whether a key is written by the rounds of a partition's head, and has none of its own.
func (ns *Namespace) IsRow(key []byte) bool { return ns.HasHeads() && !ns.Partition.IsHead(key) }

// ErrNoPartition is the error of a transaction whose scans do not stay within one partition.
func (ns *Namespace) ErrNoPartition() error {
	advice := "use a prefix that includes the partition key"
	if !ns.Partition.Groups() {
		advice = "convert it with " + ConvertCommand(ns.Name)
	}
	return Refuse(Invalid, "NOT_ONE_PARTITION", fmt.Sprintf("the scans of a transaction must all stay within the same partition, and in namespace %s %s: %s", ns.Name, ns.Partition.Describe(), advice), "field", "range")
}

// RegisterOf returns the key whose Paxos rounds write a key: the head of its partition, or the key itself.
func (ns *Namespace) RegisterOf(key []byte) []byte {
	if p, shared := ns.Partition.Of(key); shared {
		return partition.HeadKey(p)
	}
	return key
}
