package crossing

import (
	"fmt"

	"github.com/cespare/xxhash/v2"

	"github.com/kvasirdb/kvasir/internal/core/assert"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const (
	// The alternatives are the rule tag, and the prefixes of up to maxPrefixParts parts with each of the usual separators.
	separators     = ":/.|_-"
	maxPrefixParts = 4
	// maxPartitions is up to how many partitions an alternative counts.
	maxPartitions = 1000
)

// alternative is what the observed requests would do under a rule.
type alternative struct {
	rule                partition.Rule
	failures, crossings uint64
	// partitions has the hashes of the partition keys.
	partitions map[uint64]bool
}

func newAlternatives() (all []alternative) {
	texts := []string{"tag"}
	for _, separator := range separators {
		for parts := 1; parts <= maxPrefixParts; parts++ {
			texts = append(texts, fmt.Sprintf("prefix:%c:%d", separator, parts))
		}
	}
	for _, text := range texts {
		rule, err := partition.Parse(text)
		assert.That(err == nil, "an alternative is a valid rule", text)
		all = append(all, alternative{rule: rule, partitions: map[uint64]bool{}})
	}
	return all
}

func (a *alternative) add(key []byte, v verdict) {
	switch {
	case v.failure != "":
		a.failures++
	case v.crosses:
		a.crossings++
	}
	if key != nil && len(a.partitions) < maxPartitions {
		p, _ := a.rule.Of(key)
		a.partitions[xxhash.Sum64(p)] = true
	}
}

func (a *alternative) proto() *adminv1.SampleCrossingsResponse_Alternative {
	return &adminv1.SampleCrossingsResponse_Alternative{
		Partition: a.rule.String(), Failures: a.failures, Crossings: a.crossings, Partitions: uint32(len(a.partitions)),
	}
}
