package twophase

import (
	"math"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/partition/workspace"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// runLarge is runBatch for one large program, which stages a redo log at each partition.
func (t *Transaction) runLarge(programs []*Program, endings []Ending) ([]Ending, error) {
	p := programs[0]
	if !endings[0].isOpen() {
		return endings, nil
	}
	began, err := t.versionAfterRecentLocks()
	if err != nil {
		return nil, err
	}
	cfg := workspace.Config{Rule: t.cfg.Rule, Partitions: t.held(), Version: began, MaxBytes: t.cfg.MaxBytes}
	firstAverted := int64(math.MaxInt64)
	cfg.Averts = func(expiresAt int64) { firstAverted = min(firstAverted, expiresAt) }
	o, logs, err := p.RunLarge(cfg)
	switch {
	case err != nil:
		return nil, err
	case o.Verdict == caspaxos.Declined && o.LockedKey != nil:
		return []Ending{t.widen(p, o.LockedKey)}, nil
	case o.Verdict == caspaxos.Blocked || p.Request.ReadOnly:
		return []Ending{{Outcome: o}}, nil
	}
	// The writes stand as late as they can, because an ordered watch reads the logs again from their version on. But they have to precede
	// the expiries that they avert, and a reader of the feed has to find the locks.
	if o.Version, err = t.newVersion(); err != nil {
		return nil, err
	}
	if firstAverted <= o.Version.Time.Millis() || t.hasOldLocks() {
		o.Version = began
	}
	for i, log := range logs {
		if log.Segments > 0 {
			t.effectAt(cfg.Partitions[i].HeadKey, o.Version).Log = log
		}
	}
	t.noteAtHome(p, o, o.Version)
	return []Ending{{Outcome: o, IsNoted: true}}, nil
}

// versionAfterRecentLocks returns a new version, from which a reader of the feed looks back far enough for all locks (rule 8).
func (t *Transaction) versionAfterRecentLocks() (record.Version, error) {
	for renewals := 0; ; renewals++ {
		version, err := t.newVersion()
		if err != nil || !t.hasOldLocks() {
			return version, err
		}
		if renewals == maxRenewals {
			return version, ErrSlow
		}
		if err := t.logLocks(); err != nil {
			return version, err
		}
	}
}

// widen gives a large program the partition of a key that it has lacked. It gets all shards, so that it has to run only once more.
func (t *Transaction) widen(p *Program, key []byte) Ending {
	of, _ := t.cfg.Rule.Of(key)
	for _, head := range append(t.cfg.Rule.Heads(), partition.HeadKey(of)) {
		if !slices.ContainsFunc(p.Heads, func(known []byte) bool { return string(known) == string(head) }) {
			p.Heads = append(p.Heads, head)
		}
	}
	if len(p.Heads) > MaxPartitions {
		return Ending{Err: ErrManyPartitions}
	}
	return Ending{Again: true}
}
