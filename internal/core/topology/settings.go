package topology

import (
	"cmp"
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// HealthChecks says how soon a node is considered unhealthy, and healthy again.
type HealthChecks struct {
	Interval, Timeout                    time.Duration
	HealthyThreshold, UnhealthyThreshold int
}

// Settings of the cluster as a whole.
type Settings struct {
	HealthChecks HealthChecks
	// MaxValueBytes bounds one value, MaxBatchBytes the keys and values of a batch.
	MaxValueBytes, MaxBatchBytes int
	// MaxHintBytes and MaxHints bound the hints a node keeps for all targets together,
	// MaxHintAge how long it keeps one.
	MaxHintBytes int64
	MaxHints     int64
	MaxHintAge   time.Duration
	// MaxFeedBytes bounds the logs of changes of a node. 0 means a tenth of its disk.
	MaxFeedBytes int64
	// MaxPartitionBytes is the size at which a partition takes no more records.
	MaxPartitionBytes int64
	// MaxLinkAge is after how long an interruption a link with another cluster is given up.
	MaxLinkAge time.Duration
	// Version is 1 when the cluster is founded, and grows by one with every change.
	Version uint64
	// ReplaceAfter is how long a node is unhealthy or slow before it is replaced. 0 means never.
	ReplaceAfter time.Duration
	// AutoScalingGroup is zero if only people change the number of nodes.
	AutoScalingGroup AutoScalingGroup
	Join             JoinPolicy
	// Placement is the strategy by which the orchestrators assign slots: even or weighted.
	Placement string
	// Copysets says whether slots are placed in few replica sets.
	Copysets Switch
	// Regions is a quorum.Layout, or empty.
	Regions   string
	Rebalance Rebalance
	// Access says whether nodes and orchestrators check who may do what.
	Access AccessMode
	// RequireEncryption keeps processes out whose data directories are not encrypted.
	RequireEncryption Switch
	Backup            BackupSchedule
	// Database0 is the namespace that clients of Redis use as database 0. Empty: DefaultNamespace.
	Database0 string
	// SentinelNames is for MasterNames.
	SentinelNames string
	// RedisVersion is for Topology.RedisVersion. Empty: the one that fits the cluster.
	RedisVersion string
	// RedisValueBytes is for ValueBytes.
	RedisValueBytes int
	// MaxCommandBytes is for CommandBytes. MaxCommandTime bounds a command, script or transaction of Redis in all, and MaxScriptTime a
	// script between two of its commands.
	MaxCommandBytes               int64
	MaxCommandTime, MaxScriptTime time.Duration
	// SlowRequest is from when on a request enters the slow log.
	SlowRequest time.Duration
	// MaxTimeAhead is how far the cluster's time may stay ahead of clocks that were set back.
	MaxTimeAhead time.Duration
	// TimeAhead says how far it is. The orchestrators' leader sets it, and it has no name in SettingKeys.
	TimeAhead hlc.Slew
}

// MasterNames returns the names that clients of Redis in Sentinel mode may ask for.
func (s *Settings) MasterNames() []string {
	return strings.Fields(strings.ReplaceAll(s.SentinelNames, ",", " "))
}

// ValueBytes returns how large a value of a namespace may be. ns may be nil. The higher limit goes by the kind and not by the name of
// database 0, so that it also holds while the namespace is restored or converted under another name.
func (s *Settings) ValueBytes(ns *Namespace) int {
	if ns != nil && ns.HasHeads() {
		return max(s.MaxValueBytes, s.RedisValueBytes)
	}
	return s.MaxValueBytes
}

// CommandBytes returns how much memory a command, script or transaction of Redis may take on a node that has memoryBytes, or 0 if that is not
// known. The largest value always fits.
func (s *Settings) CommandBytes(memoryBytes uint64) int {
	return max(int(cmp.Or(s.MaxCommandBytes, int64(memoryBytes/4), 512<<20)), 4*s.MaxValueBytes, 4*s.RedisValueBytes)
}

// BackupSchedule says when the nodes make backups.
type BackupSchedule struct {
	// Target is a directory that all nodes reach, or s3://BUCKET/PREFIX. Without one no backups are made.
	Target string
	Every  time.Duration
	// Keep is how many backups remain, 0 for all. Those that are younger than KeepFor remain as well.
	Keep    int
	KeepFor time.Duration
	// Except has the namespaces that are left out, separated by commas.
	Except string
	Paused Switch
	// Continuous has a node write the changes of namespaces with a feed to the target, too.
	Continuous Switch
}

// Switch is Off or On.
type Switch uint8

// The states of a switch.
const (
	Off Switch = iota
	On
)

// String names the state of a switch.
func (s Switch) String() string { return Word("switch", s, []string{"off", "on"}) }

// JoinPolicy says whether people or the orchestrators give slots to spares.
type JoinPolicy uint8

// The policies. Their numbers are those of the wire format. The zero policy is JoinAuto with an
// auto-scaling group, and JoinManual without one.
const (
	JoinManual JoinPolicy = iota + 1
	JoinAuto
)

// String names a policy. The zero policy is default.
func (p JoinPolicy) String() string { return Word("join", p, []string{"default", "manual", "auto"}) }

// Word returns the name of a constant, given the names by value. For a value without a name, such as one of a later
// release, it returns kind(value).
func Word[T ~uint8](kind string, value T, names []string) string {
	if int(value) < len(names) && names[value] != "" {
		return names[value]
	}
	return fmt.Sprintf("%s(%d)", kind, uint8(value))
}

// RebalancePolicy says whether the orchestrators move slots to spread load better.
type RebalancePolicy uint8

// The policies. Their numbers are those of the wire format.
const (
	// RebalanceAccept leaves the slots where they are.
	RebalanceAccept RebalancePolicy = iota + 1
	RebalanceAuto
)

// String names a policy.
func (p RebalancePolicy) String() string { return Word("rebalance", p, []string{"", "accept", "auto"}) }

// Rebalance says when the orchestrators move slots to spread load better.
type Rebalance struct {
	Policy RebalancePolicy
	// Threshold is how far above the mean the fullest node may be: 0.1 is 10%.
	Threshold float64
	// QuietCPU is how much of its CPU the busiest node may use meanwhile, 0 to 1.
	QuietCPU float64
	// Cooldown is the least time between two rebalances.
	Cooldown time.Duration
}

// The strategies of Settings.Placement.
const (
	PlaceEven     = "even"
	PlaceWeighted = "weighted"
)

// JoinsAuto reports whether the orchestrators give slots to spares.
func (s *Settings) JoinsAuto() bool {
	return s.Join == JoinAuto || s.Join == 0 && s.AutoScalingGroup.On()
}

// defaults has the defaults of all rows, also those of an auto-scaling group.
var defaults = sync.OnceValue(func() Settings {
	s := Settings{Version: 1}
	for _, k := range settingKeys {
		if err := k.form.read(k.Default, k.in(&s)); err != nil {
			panic(fmt.Sprintf("the default of %s: %v", k.Name, err))
		}
	}
	return s
})

// DefaultSettings returns the settings that nobody has chosen, without an auto-scaling group. Stored settings leave these values out, so
// what only new clusters get is among the defaults of the orchestrator's bootstrap.
func DefaultSettings() Settings {
	s := defaults()
	s.AutoScalingGroup = AutoScalingGroup{}
	return s
}

// Validate returns an error that names the first invalid setting.
func (s Settings) Validate() error {
	for _, k := range settingKeys {
		if v := k.in(&s); !k.form.valid(v) {
			return fmt.Errorf("%s is %s: want %s", k.Name, plain(v), k.form.want)
		}
	}
	if s.MaxBatchBytes < s.MaxValueBytes || s.MaxBatchBytes > HardMaxBatch {
		return fmt.Errorf("max_batch_bytes is %d: want max_value_bytes (%d) to %d", s.MaxBatchBytes, s.MaxValueBytes, HardMaxBatch)
	}
	if s.AutoScalingGroup.On() {
		return s.AutoScalingGroup.validate()
	}
	return nil
}

// plain writes an invalid value, which the form of its setting may not be able to write.
func plain(v reflect.Value) string {
	switch v.Kind() {
	case reflect.Float64:
		return writePart(v.Float())
	case reflect.String:
		return strconv.Quote(v.String())
	}
	return fmt.Sprint(v.Interface())
}

// Hash identifies the values of the settings, without their version. It ignores settings that have
// their default, so that an older release which does not know a setting yet computes the same hash
// until somebody uses it.
func (s Settings) Hash() uint64 {
	h := xxhash.New()
	for _, c := range DiffSettings(DefaultSettings(), s) {
		fmt.Fprintf(h, "%s=%s\n", c.Name, c.To)
	}
	if s.TimeAhead != (hlc.Slew{}) {
		fmt.Fprintf(h, "time_ahead=%d,%d\n", s.TimeAhead.Since, s.TimeAhead.Until)
	}
	return h.Sum64()
}
