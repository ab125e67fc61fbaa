package topology

import "fmt"

// Version says which formats and messages the processes of a cluster may use. A new cluster has MaxVersion. In an upgraded one, the
// leader raises it once every process supports a higher one. It never falls, and processes that do not support it are refused. In
// messages, its field is called level.
//
// For something that the previous release would misunderstand, add a constant, raise MaxVersion, and compare Topology.Version with the
// constant. The release after that raises MinVersion, and deletes the comparison.
type Version uint32

const (
	// MinVersion is that of the previous release. Stored topologies can have a lower one, at which no node serves.
	MinVersion Version = 10
	// VersionConversions: transactions name the identifier of their namespace, and forwarded changes their time to start by. Without
	// that, a conversion can lose writes. Orchestrators know the setting redis.max_value_bytes.
	VersionConversions Version = 11
	// VersionSnapshots: replicas list their pending keys, and keep images.
	VersionSnapshots = VersionConversions
	// VersionMembership: orchestrators take their set and their addresses from the Raft log, not from their configuration.
	VersionMembership = VersionConversions
	// VersionRedis8: nodes know the commands of Redis 8 and Valkey 9, and what these store.
	VersionRedis8 = VersionConversions
	// VersionShards: nodes know sharded namespaces, and the locks of transactions across partitions.
	VersionShards = VersionConversions
	// VersionConditions: proposers know the conditions on values and on ranges, and replicas scan several vnodes in reverse.
	VersionConditions = VersionConversions
	// VersionExpiries: logs may have traces of expired values, and notes the expiries that transactions have averted.
	VersionExpiries = VersionConversions
	// VersionLocalReads: orchestrators and nodes know Namespace.LocalReads.
	VersionLocalReads = VersionConversions
	// VersionRoundEntries: logs may have one entry for a round of a partition, and the store a stub for its head.
	VersionRoundEntries = VersionConversions
	// VersionEncryption: orchestrators know the setting require_encryption.
	VersionEncryption = VersionConversions
	// MaxVersion is the highest one that this software supports.
	MaxVersion = VersionConversions
)

// CheckSupported returns an error if a cluster of the version is too new for software that supports versions up to highest.
func (v Version) CheckSupported(highest Version) error {
	if v <= highest {
		return nil
	}
	return fmt.Errorf("the cluster has version %d, and this program supports versions up to %d: install the release that the cluster has run last", v, highest)
}

// NeedVersion returns a refusal if the cluster does not have the version that a feature needs.
func (t *Topology) NeedVersion(v Version, feature string) error {
	if t.Version >= v {
		return nil
	}
	return Refuse(Precondition, "OLDER_SOFTWARE", fmt.Sprintf(
		"%s needs cluster version %d, and the cluster has version %d: finish the upgrade (kvctl cluster status shows what is missing)", feature, v, t.Version))
}

// CheckMembership returns a refusal unless the set of orchestrators can be changed.
func (t *Topology) CheckMembership() error {
	return t.NeedVersion(VersionMembership, "adding or removing an orchestrator")
}

// CheckSnapshots returns a refusal unless a namespace can have snapshots.
func (t *Topology) CheckSnapshots(ns *Namespace) error {
	if !ns.Conditional {
		return t.ErrNotConditional(ns.Name)
	}
	return t.NeedVersion(VersionSnapshots, "a snapshot")
}
