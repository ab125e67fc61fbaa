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
	KeyRedisVersion    = "redis.version"
	KeyRedisValueBytes = "redis.max_value_bytes"
	KeyMaxCommandBytes = "redis.max_command_bytes"
	KeyMaxCommandTime  = "redis.max_command_time"
	KeyMaxScriptTime   = "redis.max_script_time"
)

// KeyRequireEncryption is the name of Settings.RequireEncryption.
const KeyRequireEncryption = "require_encryption"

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
	{"health_checks.interval", "30s", span(10*time.Millisecond, "at least 10ms"), func(s *Settings) any { return &s.HealthChecks.Interval }, "time between two health checks of a node", effectProbe},
	{"health_checks.timeout", "10s", span(10*time.Millisecond, "at least 10ms"), func(s *Settings) any { return &s.HealthChecks.Timeout }, "how long a node may take to answer a health check", effectProbe},
	{"health_checks.healthy_threshold", "2", count(1, "at least 1"), func(s *Settings) any { return &s.HealthChecks.HealthyThreshold }, "consecutive successful health checks after which a node counts as healthy", effectProbe},
	{"health_checks.unhealthy_threshold", "3", count(1, "at least 1"), func(s *Settings) any { return &s.HealthChecks.UnhealthyThreshold }, "consecutive failed health checks after which a node counts as unhealthy", effectProbe},
	{"max_value_bytes", "1MiB", size(1, HardMaxValue, fmt.Sprintf("1 to %d", HardMaxValue)), func(s *Settings) any { return &s.MaxValueBytes }, "maximum size of a value", effectWrites},
	{"max_batch_bytes", "8MiB", anySize, func(s *Settings) any { return &s.MaxBatchBytes }, "maximum size of a batch of writes", effectWrites},
	{"max_hint_bytes", "1GiB", size(0, math.MaxInt64, "0 or more"), func(s *Settings) any { return &s.MaxHintBytes }, "disk space that a node may use for hints, which are the writes that other nodes have missed", effectNewHint},
	{"max_hints", "1000000", count(1, "at least 1"), func(s *Settings) any { return &s.MaxHints }, "maximum number of hints that a node keeps for all other nodes together", effectNewHint},
	{"max_hint_age", "3h", span(0, "0 or more"), func(s *Settings) any { return &s.MaxHintAge }, "how long a node keeps a hint", effectAtOnce},
	{"max_feed_bytes", "0", size(0, math.MaxInt64, "0 or more"), func(s *Settings) any { return &s.MaxFeedBytes }, "disk space that a node may use for change feeds; 0: a tenth of its disk", effectAtOnce},
	{"max_partition_bytes", "32GiB", size(1<<20, math.MaxInt64, "1MiB or more"), func(s *Settings) any { return &s.MaxPartitionBytes }, "size at which a partition refuses more records; kvctl health warns at half of this size", effectAtOnce},
	{"max_link_age", "168h", span(time.Minute, "at least 1m"), func(s *Settings) any { return &s.MaxLinkAge }, "how long a link to another cluster may be interrupted or paused before the cluster abandons it", effectAtOnce},
	{"replace_after", "10m", span(0, "0 (never) or more"), func(s *Settings) any { return &s.ReplaceAfter }, "how long a node may be unhealthy or slow before it is replaced; 0s: never replace nodes", effectLeader},
	{"auto_scaling_group.min_capacity", "3", anyCount, func(s *Settings) any { return &s.AutoScalingGroup.MinCapacity }, "minimum number of data nodes; in bootstrap, 0 together with a max_capacity of 0 turns auto-scaling off", effectLeader},
	{"auto_scaling_group.max_capacity", "12", anyCount, func(s *Settings) any { return &s.AutoScalingGroup.MaxCapacity }, "maximum number of data nodes", effectLeader},
	{"auto_scaling_group.target_cpu_utilization", "70%", target(writePart, parse.Share), func(s *Settings) any { return &s.AutoScalingGroup.TargetCPU }, "CPU utilization that auto-scaling aims for, such as 70%, or off", effectLeader},
	{"auto_scaling_group.target_disk_utilization", off, target(writePart, parse.Share), func(s *Settings) any { return &s.AutoScalingGroup.TargetDisk }, "disk utilization that auto-scaling aims for, such as 60%, or off", effectLeader},
	{"auto_scaling_group.target_operations", off, target(writeNumber, readNumber), func(s *Settings) any { return &s.AutoScalingGroup.TargetOperations }, "operations per second and node that auto-scaling aims for, or off", effectLeader},
	{"auto_scaling_group.scale_up_cooldown", "5m", anySpan, func(s *Settings) any { return &s.AutoScalingGroup.ScaleUpCooldown }, "minimum time between two scale-ups", effectLeader},
	{"auto_scaling_group.scale_down_cooldown", "5m", anySpan, func(s *Settings) any { return &s.AutoScalingGroup.ScaleDownCooldown }, "minimum time between any scaling and the next scale-down", effectLeader},
	{"join", "default", choice("manual or auto", 0, JoinManual, JoinAuto), func(s *Settings) any { return &s.Join }, "whether new nodes (spares) get data automatically: manual, auto, or default, which means auto if there is an auto_scaling_group", effectLeader},
	{"placement", PlaceEven, choice("even or weighted", PlaceEven, PlaceWeighted), func(s *Settings) any { return &s.Placement }, "how vnodes are spread over the nodes: even (the same number for each node) or weighted (by their sizes)", "for moves that are planned from now on"},
	{"copysets", "on", choice("off or on", Off, On), func(s *Settings) any { return &s.Copysets }, "on: replicas are placed so that each node shares data with few other nodes", "for moves that are planned from now on"},
	{"regions", empty, layouts, func(s *Settings) any { return &s.Regions }, "the regions, with the number of replicas of each key in each, such as eu=3,us=3; -: the cluster has no regions", "for moves that are planned from now on"},
	{"rebalance.policy", "accept", choice("accept or auto", RebalanceAccept, RebalanceAuto), func(s *Settings) any { return &s.Rebalance.Policy }, "what the cluster does when its load is uneven: accept (nothing) or auto (move vnodes)", effectLeader},
	{"rebalance.threshold", "20%", share(0.05, 10, "5% to 1000%"), func(s *Settings) any { return &s.Rebalance.Threshold }, "how far the fullest node may be above the mean before the load counts as uneven, such as 20%", effectLeader},
	{"rebalance.quiet_cpu_utilization", "40%", share(math.SmallestNonzeroFloat64, 1, "more than 0%, at most 100%"), func(s *Settings) any { return &s.Rebalance.QuietCPU }, "an automatic rebalance runs only while the busiest node uses at most this much CPU, such as 40%", effectLeader},
	{"rebalance.cooldown", "1h", span(0, "0 or more"), func(s *Settings) any { return &s.Rebalance.Cooldown }, "minimum time between two rebalances", effectLeader},
	{"backup.target", empty, words, func(s *Settings) any { return &s.Backup.Target }, "where scheduled backups go: a directory that all nodes can reach, or s3://BUCKET/PREFIX; -: no scheduled backups", effectLeader},
	{"backup.every", "24h", span(time.Minute, "at least 1m"), func(s *Settings) any { return &s.Backup.Every }, "time between two scheduled backups", effectLeader},
	{"backup.keep", "14", anyCount, func(s *Settings) any { return &s.Backup.Keep }, "number of backups to keep; 0: all", effectBackup},
	{"backup.keep_for", "0s", anySpan, func(s *Settings) any { return &s.Backup.KeepFor }, "also keep all backups that are younger than this", effectBackup},
	{"backup.except", empty, words, func(s *Settings) any { return &s.Backup.Except }, "namespaces that scheduled backups leave out, separated by commas", effectBackup},
	{"backup.paused", "off", choice("off or on", Off, On), func(s *Settings) any { return &s.Backup.Paused }, "on: pause scheduled backups", effectLeader},
	{"backup.continuous", "off", choice("off or on", Off, On), func(s *Settings) any { return &s.Backup.Continuous }, "on: archive the changes of namespaces with a feed every minute, for restores to a point in time", effectLeader},
	{KeyDatabase0, empty, words, func(s *Settings) any { return &s.Database0 }, "the conditional namespace that Redis clients use as database 0; -: the namespace default; a new cluster creates and uses redis", effectAtOnce},
	{KeySentinelNames, "mymaster", words, func(s *Settings) any { return &s.SentinelNames }, "master names that Redis clients in Sentinel mode may ask for, separated by commas", effectAtOnce},
	{KeyRedisVersion, empty, redisVersion, func(s *Settings) any { return &s.RedisVersion }, "the version of Redis that HELLO, INFO and scripts report, such as 8.4.0; it changes no command; -: " + redisVersionOfCommands, effectAtOnce},
	{KeyRedisValueBytes, "0", size(0, HardMaxValue, fmt.Sprintf("0 to %d", HardMaxValue)), func(s *Settings) any { return &s.RedisValueBytes }, "maximum size of a value in namespaces of the kind redis, if larger than max_value_bytes; 16MiB in a new cluster", effectWrites},
	{KeyMaxCommandBytes, "0", size(0, math.MaxInt64, "0 or more"), func(s *Settings) any { return &s.MaxCommandBytes }, "memory that one Redis command, script or transaction within a partition may use; 0: a quarter of the node's memory", effectAtOnce},
	{KeyMaxCommandTime, "1m", span(time.Second, "at least 1s"), func(s *Settings) any { return &s.MaxCommandTime }, "how long one Redis command, script or transaction may run while its partition waits", effectAtOnce},
	{KeyMaxScriptTime, "2s", span(10*time.Millisecond, "at least 10ms"), func(s *Settings) any { return &s.MaxScriptTime }, "how long a Lua script may run without calling a command", effectAtOnce},
	{"slow_request", "100ms", span(time.Millisecond, "at least 1ms"), func(s *Settings) any { return &s.SlowRequest }, "requests that take longer than this are recorded for kvctl slow", effectAtOnce},
	{"access", "off", choice("off, warn or on", AccessOff, AccessWarn, AccessOn), func(s *Settings) any { return &s.Access }, "whether users need permissions: off, on, or warn, which only logs what would be refused", effectAtOnce},
	{KeyRequireEncryption, "off", choice("off or on", Off, On), func(s *Settings) any { return &s.RequireEncryption }, "on: refuse nodes and orchestrators that do not encrypt their data directories", effectAtOnce},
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

// Allowed describes the valid values, or is "" if they depend on other settings or have no limits.
func (k *Setting) Allowed() string { return k.form.want }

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
