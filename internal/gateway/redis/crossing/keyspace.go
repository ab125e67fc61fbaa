package crossing

import (
	"github.com/kvasirdb/kvasir/internal/core/census"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// observedKeyspace notes counts and samples as scans: that is what they become in a namespace with several partitions.
type observedKeyspace struct {
	engine.Keyspace
	program *observed
}

func (k observedKeyspace) Count() ([]census.SectionTally, bool, error) {
	k.program.scans = true
	return k.Keyspace.Count()
}

func (k observedKeyspace) Sample(ranges []partition.KeyRange) ([]byte, error) {
	k.program.scans = true
	return k.Keyspace.Sample(ranges)
}
