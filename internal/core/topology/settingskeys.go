package topology

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/agnivade/levenshtein"

	"github.com/kvasirdb/kvasir/internal/core/parse"
)

// Setting is a setting of the cluster. A new one is a row in settingKeys and a field in Settings.
type Setting struct {
	// Name is the one in files and on the command line. Parts of groups are joined by dots.
	Name string
	// Default is the value in a new cluster. Those of an auto-scaling group are the ones that a new
	// group begins with.
	Default string
	// form says how the value is written as text, and what is possible.
	form form
	// at returns a pointer to the field in Settings.
	at func(*Settings) any
	// Help says what the setting does, Effect when a change takes effect. No change needs a
	// restart.
	Help, Effect string
}

// SettingGroup is the name of the auto-scaling group. As a whole it can only be set to NoGroup.
const (
	SettingGroup = "auto_scaling_group"
	NoGroup      = "none"
)

// The names of the settings for clients of Redis.
const (
	KeyDatabase0       = "redis.database_0"
	KeySentinelNames   = "redis.sentinel_names"
	KeyRedisValueBytes = "redis.max_value_bytes"
	KeyMaxCommandBytes = "redis.max_command_bytes"
	KeyMaxCommandTime  = "redis.max_command_time"
	KeyMaxScriptTime   = "redis.max_script_time"
)

// Effects of changes.
const (
	effectAtOnce  = "at once"
	effectProbe   = "with the next probe"
	effectLeader  = "when the orchestrators decide next"
	effectWrites  = "for what is written from now on"
	effectNewHint = "at once; hints that are kept stay until they expire"
	effectBackup  = "with the next backup"
)

// settingKeys are all settings, in the order in which they are shown. The possible values of an
// auto-scaling group are in package capacity, because simulations have the same.
var settingKeys = []Setting{
	{"health_checks.interval", "30s", span(10*time.Millisecond, "at least 10ms"), func(s *Settings) any { return &s.HealthChecks.Interval }, "time between probes of a node", effectProbe},
	{"health_checks.timeout", "10s", span(10*time.Millisecond, "at least 10ms"), func(s *Settings) any { return &s.HealthChecks.Timeout }, "how long a probe may take", effectProbe},
	{"health_checks.healthy_threshold", "2", count(1, "at least 1"), func(s *Settings) any { return &s.HealthChecks.HealthyThreshold }, "successful probes in a row that make a node healthy", effectProbe},
	{"health_checks.unhealthy_threshold", "3", count(1, "at least 1"), func(s *Settings) any { return &s.HealthChecks.UnhealthyThreshold }, "failed probes in a row that make a node unhealthy", effectProbe},
	{"max_value_bytes", "1MiB", size(1, HardMaxValue, fmt.Sprintf("1 to %d", HardMaxValue)), func(s *Settings) any { return &s.MaxValueBytes }, "largest value, in bytes", effectWrites},
	{"max_batch_bytes", "8MiB", anySize, func(s *Settings) any { return &s.MaxBatchBytes }, "largest batch, in bytes", effectWrites},
	{"max_hint_bytes", "1GiB", size(0, math.MaxInt64, "0 or more"), func(s *Settings) any { return &s.MaxHintBytes }, "hints a node keeps for all others together, in bytes", effectNewHint},
	{"max_hints", "1000000", count(1, "at least 1"), func(s *Settings) any { return &s.MaxHints }, "hints a node keeps for all others together, in records", effectNewHint},
	{"max_hint_age", "3h", span(0, "0 or more"), func(s *Settings) any { return &s.MaxHintAge }, "how long a hint is kept", effectAtOnce},
	{"max_feed_bytes", "0", size(0, math.MaxInt64, "0 or more"), func(s *Settings) any { return &s.MaxFeedBytes }, "changes a node keeps for watches, in bytes; 0: a tenth of its disk", effectAtOnce},
	{"max_partition_bytes", "32GiB", size(1<<20, math.MaxInt64, "1MiB or more"), func(s *Settings) any { return &s.MaxPartitionBytes }, "size at which a partition takes no more records; health warns at half of it", effectAtOnce},
	{"max_link_age", "168h", span(time.Minute, "at least 1m"), func(s *Settings) any { return &s.MaxLinkAge }, "how long a link with another cluster may be cut or paused before it is given up", effectAtOnce},
	{"replace_after", "10m", span(0, "0 (never) or more"), func(s *Settings) any { return &s.ReplaceAfter }, "how long a node is unhealthy or slow before it is replaced; 0s means never", effectLeader},
	{"auto_scaling_group.min_capacity", "3", anyCount, func(s *Settings) any { return &s.AutoScalingGroup.MinCapacity }, "data nodes there are at least; in bootstrap, 0 with a max_capacity of 0: no group", effectLeader},
	{"auto_scaling_group.max_capacity", "12", anyCount, func(s *Settings) any { return &s.AutoScalingGroup.MaxCapacity }, "data nodes there are at most", effectLeader},
	{"auto_scaling_group.target_cpu_utilization", "70%", target(writePart, parse.Share), func(s *Settings) any { return &s.AutoScalingGroup.TargetCPU }, "CPU that nodes are to use, as 70%, or off", effectLeader},
	{"auto_scaling_group.target_disk_utilization", off, target(writePart, parse.Share), func(s *Settings) any { return &s.AutoScalingGroup.TargetDisk }, "disk that nodes are to use, as 60%, or off", effectLeader},
	{"auto_scaling_group.target_operations", off, target(writeNumber, readNumber), func(s *Settings) any { return &s.AutoScalingGroup.TargetOperations }, "operations a second that a node is to do, or off", effectLeader},
	{"auto_scaling_group.scale_up_cooldown", "5m", anySpan, func(s *Settings) any { return &s.AutoScalingGroup.ScaleUpCooldown }, "least time between two scale-ups", effectLeader},
	{"auto_scaling_group.scale_down_cooldown", "5m", anySpan, func(s *Settings) any { return &s.AutoScalingGroup.ScaleDownCooldown }, "least time from any scaling to a scale-down", effectLeader},
	{"join", "default", choice("manual or auto", 0, JoinManual, JoinAuto), func(s *Settings) any { return &s.Join }, "who gives slots to spares: manual, auto, or default, which is auto with an auto_scaling_group", effectLeader},
	{"placement", PlaceEven, choice("even or weighted", PlaceEven, PlaceWeighted), func(s *Settings) any { return &s.Placement }, "strategy that nodes are given slots by: even or weighted", "for moves that are planned from now on"},
	{"copysets", "on", choice("off or on", Off, On), func(s *Settings) any { return &s.Copysets }, "on: slots are placed so that each node shares vnodes with few others", "for moves that are planned from now on"},
	{"regions", empty, layouts, func(s *Settings) any { return &s.Regions }, "regions with their replicas of each key, as eu=3,us=3; -: the cluster is in one place", "for moves that are planned from now on"},
	{"rebalance.policy", "accept", choice("accept or auto", RebalanceAccept, RebalanceAuto), func(s *Settings) any { return &s.Rebalance.Policy }, "what is done when load is spread badly: accept or auto", effectLeader},
	{"rebalance.threshold", "20%", share(0.05, 10, "5% to 1000%"), func(s *Settings) any { return &s.Rebalance.Threshold }, "how much above the mean the node with most may have, as 20%", effectLeader},
	{"rebalance.quiet_cpu_utilization", "40%", share(math.SmallestNonzeroFloat64, 1, "more than 0%, at most 100%"), func(s *Settings) any { return &s.Rebalance.QuietCPU }, "CPU that the busiest node may use while slots move for that, as 40%", effectLeader},
	{"rebalance.cooldown", "1h", span(0, "0 or more"), func(s *Settings) any { return &s.Rebalance.Cooldown }, "least time between two rebalances", effectLeader},
	{"backup.target", empty, words, func(s *Settings) any { return &s.Backup.Target }, "directory that all nodes reach, or s3://BUCKET/PREFIX, for regular backups; -: none are made", effectLeader},
	{"backup.every", "24h", span(time.Minute, "at least 1m"), func(s *Settings) any { return &s.Backup.Every }, "how often a backup is made", effectLeader},
	{"backup.keep", "14", anyCount, func(s *Settings) any { return &s.Backup.Keep }, "how many backups are kept; 0: all", effectBackup},
	{"backup.keep_for", "0s", anySpan, func(s *Settings) any { return &s.Backup.KeepFor }, "younger backups are kept as well", effectBackup},
	{"backup.except", empty, words, func(s *Settings) any { return &s.Backup.Except }, "namespaces that are left out, separated by commas", effectBackup},
	{"backup.paused", "off", choice("off or on", Off, On), func(s *Settings) any { return &s.Backup.Paused }, "on: no backup is made until this is off again", effectLeader},
	{"backup.continuous", "off", choice("off or on", Off, On), func(s *Settings) any { return &s.Backup.Continuous }, "on: the changes of namespaces with a feed are archived every minute", effectLeader},
	{KeyDatabase0, empty, words, func(s *Settings) any { return &s.Database0 }, "conditional namespace that is database 0 for Redis clients; -: default; a new cluster creates redis", effectAtOnce},
	{KeySentinelNames, "mymaster", words, func(s *Settings) any { return &s.SentinelNames }, "names of the master for clients in Sentinel mode, separated by commas", effectAtOnce},
	{KeyRedisValueBytes, "0", size(0, HardMaxValue, fmt.Sprintf("0 to %d", HardMaxValue)), func(s *Settings) any { return &s.RedisValueBytes }, "largest value in namespaces with --redis, if above max_value_bytes; 16MiB in a new cluster", effectWrites},
	{KeyMaxCommandBytes, "0", size(0, math.MaxInt64, "0 or more"), func(s *Settings) any { return &s.MaxCommandBytes }, "memory for a command, script or transaction within a partition; 0: a quarter of the node's", effectAtOnce},
	{KeyMaxCommandTime, "1m", span(time.Second, "at least 1s"), func(s *Settings) any { return &s.MaxCommandTime }, "how long that may compute while its partition waits", effectAtOnce},
	{KeyMaxScriptTime, "2s", span(10*time.Millisecond, "at least 10ms"), func(s *Settings) any { return &s.MaxScriptTime }, "how long a script may compute without calling a command", effectAtOnce},
	{"slow_request", "100ms", span(time.Millisecond, "at least 1ms"), func(s *Settings) any { return &s.SlowRequest }, "requests that take longer are kept for kvctl slow", effectAtOnce},
	{"access", "off", choice("off, warn or on", AccessOff, AccessWarn, AccessOn), func(s *Settings) any { return &s.Access }, "whether users need rights: off, on, or warn, which only logs what would be refused", effectAtOnce},
	{"max_time_ahead", "24h", span(time.Second, "at least 1s"), func(s *Settings) any { return &s.MaxTimeAhead }, "how far the cluster's time may stay ahead of clocks that were set back", effectLeader},
}

// SettingKeys returns all settings, in the order in which they are shown.
func SettingKeys() []Setting { return slices.Clone(settingKeys) }

// ofGroup reports whether a setting is one of the auto-scaling group.
func (k *Setting) ofGroup() bool { return strings.HasPrefix(k.Name, SettingGroup+".") }

// Get returns a setting's text, which is NoGroup for the settings of an auto-scaling group if there
// is none.
func (k *Setting) Get(s Settings) string {
	if k.ofGroup() && !s.AutoScalingGroup.On() {
		return NoGroup
	}
	return k.form.write(k.in(&s))
}

// in returns the field of a setting.
func (k *Setting) in(s *Settings) reflect.Value { return reflect.ValueOf(k.at(s)).Elem() }

// Value returns a setting as a number, a duration or a text.
func (k *Setting) Value(s Settings) any {
	v := k.in(&s)
	if v.CanUint() { // one of several words
		return k.form.write(v)
	}
	return v.Interface()
}

// Found changes a setting of a cluster that does not exist yet to a number, a duration or a text.
// While min_capacity and max_capacity are 0, there is no auto-scaling group, and texts for it are not read.
func (k *Setting) Found(s *Settings, value any) error {
	text, isText := value.(string)
	if !isText {
		k.in(s).Set(reflect.ValueOf(value))
		return nil
	}
	if g := s.AutoScalingGroup; k.ofGroup() && g.MinCapacity == 0 && g.MaxCapacity == 0 {
		return nil
	}
	return k.form.read(text, k.in(s))
}

// TakesBooleans reports whether off is a value of the setting, for which false may be written.
func (k *Setting) TakesBooleans() bool { return k.form.onOff }

// Values returns all settings by name, as With takes them.
func (s Settings) Values() map[string]string {
	out := map[string]string{}
	for i := range settingKeys {
		k := &settingKeys[i]
		if k.ofGroup() && !s.AutoScalingGroup.On() {
			out[SettingGroup] = NoGroup
			continue
		}
		out[k.Name] = k.Get(s)
	}
	return out
}

// SettingsWith is Settings.With for a cluster: a new auto-scaling group has min_capacity and
// max_capacity of at least the present number of nodes by default, so that it does not begin by
// draining nodes.
func (t *Topology) SettingsWith(values map[string]string) (Settings, error) {
	g := DefaultGroup()
	g.MinCapacity = max(cmp.Or(t.DataNodes(), g.MinCapacity), t.Width())
	g.MaxCapacity = max(g.MinCapacity, g.MaxCapacity)
	return t.Settings.with(values, g)
}

// With returns the settings with new values, or an error that names a key and says what to write.
// If there is no auto-scaling group, setting one of its keys creates one with the defaults.
func (s Settings) With(values map[string]string) (Settings, error) {
	return s.with(values, DefaultGroup())
}

func (s Settings) with(values map[string]string, group AutoScalingGroup) (Settings, error) {
	next := s
	for name, text := range values {
		if name == SettingGroup && text != NoGroup {
			return s, fmt.Errorf("%s is %q: write %s for no group, or set its keys, such as %s.max_capacity", name, text, NoGroup, SettingGroup)
		}
		if strings.HasPrefix(name, SettingGroup+".") && !next.AutoScalingGroup.On() {
			next.AutoScalingGroup = group
		}
	}
	if _, none := values[SettingGroup]; none {
		for _, name := range slices.Sorted(maps.Keys(values)) {
			if strings.HasPrefix(name, SettingGroup+".") {
				return s, fmt.Errorf("%s cannot be %s while %s is set: write only one of them", SettingGroup, NoGroup, name)
			}
		}
		next.AutoScalingGroup = AutoScalingGroup{}
	}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if name == SettingGroup {
			continue
		}
		k := settingKey(name)
		if k == nil {
			return s, unknownSetting(name)
		}
		if err := k.form.read(values[name], k.in(&next)); err != nil {
			return s, fmt.Errorf("%s is %q: %w", name, values[name], err)
		}
	}
	if _, given := values["max_batch_bytes"]; !given {
		next.MaxBatchBytes = max(next.MaxBatchBytes, min(next.MaxValueBytes, HardMaxBatch)) // a single value is a batch, too
	}
	if err := next.Validate(); err != nil {
		return s, err
	}
	return next, nil
}

// RaiseValues says how to allow values of a size, or why that is impossible.
func RaiseValues(bytes int) string {
	if bytes > HardMaxValue {
		return fmt.Sprintf("no cluster stores values above %s: divide it", writeSize(HardMaxValue))
	}
	limit := 1 << 20
	for limit < bytes {
		limit *= 2
	}
	return fmt.Sprintf("an operator can raise it with kvctl config set max_value_bytes=%s", writeSize(int64(limit)))
}

func settingKey(name string) *Setting {
	i := slices.IndexFunc(settingKeys, func(k Setting) bool { return k.Name == name })
	if i < 0 {
		return nil
	}
	return &settingKeys[i]
}

// unknownSetting returns an error that suggests settings with a similar name.
func unknownSetting(name string) error {
	group, _, _ := strings.Cut(name, ".")
	distance := levenshtein.ComputeDistance
	var like []string
	for _, k := range settingKeys {
		last := k.Name[strings.LastIndexByte(k.Name, '.')+1:]
		if distance(k.Name, name) <= 2+len(name)/6 || distance(last, name) <= 2 || strings.HasPrefix(k.Name, group+".") {
			like = append(like, k.Name)
		}
	}
	slices.SortStableFunc(like, func(a, b string) int { return cmp.Compare(distance(a, name), distance(b, name)) })
	if len(like) == 0 {
		return fmt.Errorf("there is no setting %q: list them with kvctl config show", name)
	}
	return fmt.Errorf("there is no setting %q: did you mean %s?", name, strings.Join(like[:min(len(like), 3)], " or "))
}

// SettingChange is a setting with its text before and after.
type SettingChange struct {
	Setting
	From, To string
}

// DiffSettings returns the settings that differ, in the order in which they are shown. It leaves
// out ignored targets of an auto-scaling group that is created or removed.
func DiffSettings(from, to Settings) (out []SettingChange) {
	for _, k := range settingKeys {
		if a, b := k.Get(from), k.Get(to); a != b && (a != NoGroup || b != off) && (a != off || b != NoGroup) {
			out = append(out, SettingChange{k, a, b})
		}
	}
	return out
}

// DescribeChanges writes changes in a line.
func DescribeChanges(changes []SettingChange) string {
	return strings.Join(Convert(changes, func(c SettingChange) string { return fmt.Sprintf("%s %s → %s", c.Name, c.From, c.To) }), ", ")
}
