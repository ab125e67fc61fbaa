package sim

import (
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// Feature is a capability of the product that a seed may use. The features of a run work at the same time, and among its faults.
type Feature string

const (
	Conversions Feature = "conversions"
	Standbys    Feature = "standbys"
	Promotions  Feature = "promotions"
	Links       Feature = "links"
	Backups     Feature = "backups"
	Restores    Feature = "restores"
	Limits      Feature = "limits"
	Eviction    Feature = "eviction"
	ReadOnly    Feature = "read-only"
	RingChanges Feature = "ring-changes"
	ChangesOfN  Feature = "changes-of-n"
	AutoScaler  Feature = "auto-scaler"
	Recoveries  Feature = "recoveries"
	Reports     Feature = "reports"
	Snapshots   Feature = "snapshots"
	Flushes     Feature = "flushes"
	Fields      Feature = "fields"
	Shards      Feature = "shards"
	Tables      Feature = "tables"
	LocalReads  Feature = "local-reads"
	Encryption  Feature = "encryption"
)

// entry is a feature in the draw.
type entry struct {
	feature Feature
	// percent is the share of the seeds that draw it, among those that have drawn what it needs.
	percent int
	needs   Feature
	// operate, if there is one, is what an operator does again and again, after pauses of about every.
	operate func(*run, *rand.Rand)
	every   time.Duration
	// unlike is a feature that the product never runs at the same time.
	unlike Feature
}

// entries returns the draw. Features without an operator are at work through the settings of a run, or through its tracks of faults.
func entries() []entry {
	return []entry{
		{feature: Conversions, percent: 50, operate: (*run).convert, every: 3 * time.Second},
		{feature: Standbys, percent: 35, operate: (*run).switchStandby, every: 30 * time.Second},
		{feature: Promotions, percent: 75, needs: Standbys, operate: (*run).promoteStandby, every: 30 * time.Second},
		{feature: Links, percent: 25, operate: (*run).pauseLink, every: 60 * time.Second},
		{feature: Backups, percent: 40, operate: (*run).backUpTenant, every: 15 * time.Second},
		{feature: Restores, percent: 75, needs: Backups, operate: (*run).restoreTenant, every: 15 * time.Second},
		{feature: Limits, percent: 35, operate: (*run).limitTenant, every: 30 * time.Second},
		{feature: Eviction, percent: 25},
		{feature: ReadOnly, percent: 35, operate: (*run).freezeTenant, every: 40 * time.Second},
		{feature: RingChanges, percent: 100},
		{feature: ChangesOfN, percent: 35, operate: (*run).changeTenantN, every: 10 * time.Second, unlike: RingChanges},
		{feature: AutoScaler, percent: 20, unlike: ChangesOfN},
		{feature: Recoveries, percent: 30, operate: (*run).recoverOrchestrators, every: 60 * time.Second},
		{feature: Reports, percent: 15},
		{feature: Snapshots, percent: 60, operate: (*run).readWholeStates, every: 5 * time.Second},
		{feature: Flushes, percent: 35},
		{feature: Fields, percent: 35},
		{feature: Shards, percent: 35},
		{feature: Tables, percent: 35},
		{feature: LocalReads, percent: 35},
		{feature: Encryption, percent: 50, operate: (*run).rotateKeys, every: 30 * time.Second},
	}
}

// Features returns all features of the draw.
func Features() (all []Feature) {
	for _, e := range entries() {
		all = append(all, e.feature)
	}
	return all
}

// ParseFeatures reads names of features, separated by commas. "none" stands for no feature.
func ParseFeatures(s string) ([]Feature, error) {
	features := []Feature{}
	for name := range strings.SplitSeq(s, ",") {
		switch {
		case name == "none":
		case slices.Contains(Features(), Feature(name)):
			features = append(features, Feature(name))
		default:
			return nil, fmt.Errorf("there is no feature %q: choose among %v", name, Features())
		}
	}
	return features, nil
}

// streamOf returns random numbers for one purpose. They do not depend on what is drawn for others.
func streamOf(seed uint64, purpose string) *rand.Rand {
	h := fnv.New64a()
	h.Write([]byte(purpose))
	return rand.New(rand.NewPCG(seed, h.Sum64()))
}

// Drawn returns the configuration with the features and faults that it leaves to its seed.
func (c RunConfig) Drawn() RunConfig {
	if c.Features == nil {
		c.Features = []Feature{}
		for _, e := range entries() {
			possible := e.needs == "" || c.Has(e.needs)
			if possible && streamOf(c.Seed, "draw of "+string(e.feature)).IntN(100) < e.percent {
				c.Features = append(c.Features, e.feature)
			}
		}
	}
	switch {
	case c.Faults != nil:
	case c.Has(AutoScaler) && c.Has(Reports):
		c.Faults = append(autonomyTracks(), trackNames(func(t track) bool { return t.reports })...)
	case c.Has(AutoScaler):
		c.Faults = autonomyTracks()
	case c.Has(Reports):
		c.Faults = reportingTracks()
	}
	return c
}

// Has reports whether a run uses a feature.
// REQUIRES: c is Drawn.
func (c RunConfig) Has(f Feature) bool { return slices.Contains(c.Features, f) }

// switches reports whether a run has operations that need every node for a moment.
func (c RunConfig) switches() bool {
	return c.Has(Conversions) || c.Has(Standbys) || c.Has(ReadOnly) || c.Has(Recoveries)
}
