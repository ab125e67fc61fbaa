package backup

import (
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/partition"
)

// Kind has the settings of a namespace that decide which records it can hold. The zero Kind also stands for a file.
type Kind struct {
	Conditional bool
	Rule        partition.Rule
}

// HasCollections reports whether namespaces of the kind can hold collections.
func (k Kind) HasCollections() bool { return k.Conditional && k.Rule.Groups() }

// readKind sets the fields that follow from the settings. A restore reports settings that cannot be read.
func (ns *Namespace) readKind() {
	var settings struct {
		ID          uint32
		Conditional bool
		Partition   string
		Shards      int
	}
	_ = json.Unmarshal(ns.Settings, &settings)
	rule, _ := partition.Parse(settings.Partition)
	if settings.Shards != 0 {
		rule, _ = partition.Sharded(settings.Shards)
	}
	ns.id, ns.Kind = settings.ID, Kind{settings.Conditional, rule}
}

// PredatesPartitions reports whether the program that made a backup knew no partitions, and so lacked a cluster setting about them. A backup
// without settings was made by a node, and nodes know all features that their cluster uses.
func (m *Manifest) PredatesPartitions() bool {
	return m.Cluster != nil && m.Cluster.Settings["max_partition_bytes"] == ""
}

// MayHaveLabels reports whether the program that made a backup would have read the label of a collection instead of its members.
func (m *Manifest) MayHaveLabels(ns *Namespace) bool {
	return ns.Kind.Conditional && m.PredatesPartitions()
}

// MayInheritLabels reports whether a namespace may have layers of a backup with labels that no check reveals. The hash of a part reveals
// them, unless amend has computed it from the layers.
func (ns *Namespace) MayInheritLabels() bool {
	return !ns.Raw && ns.Kind.HasCollections() && ns.Moment != nil
}

// recoverRules gives namespaces the partition rule that an older program has left out, if another backup has it. Rules never change.
func recoverRules(all []*Manifest) {
	rules := map[uint32]partition.Rule{}
	for range 2 { // the other backup may be a later one
		for _, m := range all {
			for i := range m.Namespaces {
				if ns := &m.Namespaces[i]; ns.Kind.Rule.Groups() {
					rules[ns.id] = ns.Kind.Rule
				} else if rule, ok := rules[ns.id]; ok && !ns.Raw {
					ns.Kind.Rule, ns.ruleRecovered = rule, true
				}
			}
		}
	}
}

// LooksLikeLabel reports whether the value of a record is what older programs got for a collection.
func (r *Record) LooksLikeLabel() bool {
	return !partition.IsPage(r.Key) && partition.MayBeLabel(r.Value)
}

// Expired reports whether a record has expired at a time.
func (r *Record) Expired(now time.Time) bool {
	return r.ExpiresAt != 0 && r.ExpiresAt <= now.UnixMilli()
}

// ErrLabel is the error for a label in a backup, ErrUnfit that for a record that a kind of namespace cannot hold.
var (
	ErrLabel = errors.New("the backup has labels instead of collections")
	ErrUnfit = errors.New("the records do not fit where they are to be restored")
)

func errLabel(rec Record) error {
	return fmt.Errorf("%w: key %q has the value %q, which is all that the older kvctl that made the backup could read of a collection", ErrLabel, rec.Key, rec.Value)
}

// CheckFit returns an error for the first record that would be refused, or would change its meaning, if it were restored from one kind of
// namespace into another. With labels, it refuses those, too. It reads the records only if there can be such a one.
func CheckFit(records iter.Seq2[Record, error], from, to Kind, labels bool) error {
	reserves := to.Rule.Groups() && !from.Rule.Groups()
	if !labels && !reserves && from.HasCollections() == to.HasCollections() {
		return nil
	}
	now := time.Now()
	for rec, err := range records {
		switch compound := partition.IsCompound(rec.Value); {
		case err != nil:
			return err
		case rec.Expired(now), from.HasCollections() && partition.IsPage(rec.Key):
		case labels && rec.LooksLikeLabel():
			return errLabel(rec)
		case compound && (labels || from.HasCollections()) && !to.HasCollections():
			return fmt.Errorf("%w: key %q has a collection, which can be restored only into a conditional namespace with a partition rule other than key; "+
				"kvctl export writes that to a file", ErrUnfit, rec.Key)
		case compound && !from.HasCollections() && to.HasCollections():
			return fmt.Errorf("%w: the value of key %q begins with the bytes that mark a collection: use --partition key", ErrUnfit, rec.Key)
		case reserves && to.Rule.Reserves(rec.Key):
			return fmt.Errorf("%w: key %q begins with eight bytes 0xFF, which a partition rule reserves: use --partition key", ErrUnfit, rec.Key)
		}
	}
	return nil
}
