package topology

// Level says what all processes of a cluster can do. Each level includes those below it, and one that was released keeps its
// meaning. A cluster begins with the first one. The command that uses something new for the first time has its level
// (Command.level), and the orchestrators accept it only if every process reports that level or a higher one.
// From then on, they admit no others.
//
// So for something that older software would misunderstand, add a level here, raise Supported, set the level in the command
// that begins to use it, and ask for Topology.Level where nodes depend on it.
type Level uint32

const (
	LevelFirst Level = iota
	// LevelFields: records may have fields (see package record), and a namespace may be database 0 of Redis.
	LevelFields
	// LevelTransactions: records may have the transaction locks and commit records.
	LevelTransactions
	// LevelFeed: namespaces may keep a log of changes.
	LevelFeed
	// LevelPartitions: namespaces may have a partition rule.
	LevelPartitions
	// LevelRegions: namespaces may be linked with other clusters, and slots may have regions.
	LevelRegions
	// LevelReadOnly: namespaces may be read-only.
	LevelReadOnly
	// LevelRedo: a large program may lock its partition and write through a redo log, and sorted sets may have stale names.
	LevelRedo
	// LevelChains: rounds may be chained, so that records have a base, and namespaces may name the region that proposes.
	LevelChains
	// LevelLimits: namespaces may have limits, and records the verdict of a full one.
	LevelLimits
	// LevelCopier: namespaces may be converted, and have standbys.
	LevelCopier
	// LevelPinned: transactions name the identifier of their namespace, and forwarded changes their time to start by. Without that, a
	// conversion can lose writes.
	LevelPinned
)

// Supported is the level of this version.
const Supported = LevelPinned

// Level returns the least level that these settings need.
func (s Settings) Level() Level {
	level := LevelFirst
	if s.Database0 != "" {
		level = max(level, LevelFields)
	}
	if s.Backup.Continuous == On {
		level = max(level, LevelFeed)
	}
	if s.Regions != "" {
		level = max(level, LevelRegions)
	}
	return level
}
