package topology_test

import (
	"encoding/hex"
	"maps"
	"reflect"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func TestSettingsWith(t *testing.T) {
	type values = map[string]string
	grouped, err := topology.DefaultSettings().With(values{"auto_scaling_group.max_capacity": "12"})
	if err != nil || grouped.AutoScalingGroup != topology.DefaultGroup() {
		t.Fatalf("a group with one key set is %+v, %v", grouped.AutoScalingGroup, err)
	}
	for _, tc := range []struct {
		name  string
		from  topology.Settings
		set   values
		check func(topology.Settings) bool
	}{
		{"nothing", topology.DefaultSettings(), nil, func(s topology.Settings) bool { return s == topology.DefaultSettings() }},
		{"a duration", topology.DefaultSettings(), values{"health_checks.interval": "90s"}, func(s topology.Settings) bool { return s.HealthChecks.Interval == 90*time.Second }},
		{"days", topology.DefaultSettings(), values{"max_hint_age": "2d"}, func(s topology.Settings) bool { return s.MaxHintAge == 48*time.Hour }},
		{"for ever", topology.DefaultSettings(), values{"replace_after": "0s"}, func(s topology.Settings) bool { return s.ReplaceAfter == 0 }},
		{"bytes", topology.DefaultSettings(), values{"max_value_bytes": "2MiB", "max_hint_bytes": "12345"}, func(s topology.Settings) bool { return s.MaxValueBytes == 2<<20 && s.MaxHintBytes == 12345 }},
		{"two that go together only", topology.DefaultSettings(), values{"max_value_bytes": "16MiB", "max_batch_bytes": "32MiB"}, func(s topology.Settings) bool { return s.MaxBatchBytes == 32<<20 }},
		{"words", topology.DefaultSettings(), values{"join": "auto", "placement": "weighted", "rebalance.policy": "auto"}, func(s topology.Settings) bool {
			return s.Join == topology.JoinAuto && s.Placement == topology.PlaceWeighted && s.Rebalance.Policy == topology.RebalanceAuto
		}},
		{"percent", topology.DefaultSettings(), values{"rebalance.threshold": "12.5%", "rebalance.quiet_cpu_utilization": "0.3"}, func(s topology.Settings) bool {
			return s.Rebalance.Threshold == 0.125 && s.Rebalance.QuietCPU == 0.3
		}},
		{"a group as a whole", topology.DefaultSettings(), values{
			"auto_scaling_group.min_capacity": "3", "auto_scaling_group.max_capacity": "12", "auto_scaling_group.target_cpu_utilization": "70%",
			"auto_scaling_group.scale_up_cooldown": "300s", "auto_scaling_group.scale_down_cooldown": "300s",
		}, func(s topology.Settings) bool { return s.AutoScalingGroup == topology.DefaultGroup() && s.JoinsAuto() }},
		{"a key of a group", grouped, values{"auto_scaling_group.target_disk_utilization": "60%"}, func(s topology.Settings) bool {
			return s.AutoScalingGroup.TargetDisk == 0.6 && s.AutoScalingGroup.TargetCPU == 0.7
		}},
		{"a target is not looked at", grouped, values{"auto_scaling_group.target_cpu_utilization": "off", "auto_scaling_group.target_operations": "20000"}, func(s topology.Settings) bool {
			return s.AutoScalingGroup.TargetCPU == 0 && s.AutoScalingGroup.TargetOperations == 20000
		}},
		{"other spellings", grouped, values{
			"auto_scaling_group.target_cpu_utilization": "60", "auto_scaling_group.target_disk_utilization": "80 %", "rebalance.threshold": "150 %",
			"max_value_bytes": "2MB", "max_hint_bytes": "2g", "max_hint_age": "2 h", "replace_after": "1w",
		}, func(s topology.Settings) bool {
			return s.AutoScalingGroup.TargetCPU == 0.6 && s.AutoScalingGroup.TargetDisk == 0.8 && s.Rebalance.Threshold == 1.5 &&
				s.MaxValueBytes == 2<<20 && s.MaxHintBytes == 2<<30 && s.MaxHintAge == 2*time.Hour && s.ReplaceAfter == 7*24*time.Hour
		}},
		{"no group", grouped, values{"auto_scaling_group": "none"}, func(s topology.Settings) bool { return s == topology.DefaultSettings() }},
	} {
		if s, err := tc.from.With(tc.set); err != nil || !tc.check(s) {
			t.Errorf("%s: %+v, %v", tc.name, s, err)
		}
	}
}

// What is refused changes nothing, and the error names the key and what to write.
func TestSettingsAreRefused(t *testing.T) {
	for _, tc := range []struct{ key, value, want string }{
		{"health_checks.intervall", "1s", `there is no setting "health_checks.intervall": did you mean health_checks.interval`},
		{"min_capacity", "3", "did you mean auto_scaling_group.min_capacity"},
		{"repalce_after", "1m", "did you mean replace_after?"},
		{"auto_scaling_group.minimum", "1", "did you mean auto_scaling_group."},
		{"rebalance", "auto", "did you mean rebalance.policy"},
		{"colour", "red", `there is no setting "colour": list them with kvctl config show`},
		{"health_checks.interval", "10", `health_checks.interval is "10": it has no unit: write 10s`},
		{"health_checks.interval", "soon", "write a duration"},
		{"health_checks.interval", "-1s", "whole milliseconds"},
		{"health_checks.interval", "1us", "whole milliseconds"},
		{"health_checks.interval", "0s", "health_checks.interval is 0s: want at least 10ms"},
		{"max_hint_age", "90000000d", "write a duration"},
		{"health_checks.healthy_threshold", "two", "health_checks.healthy_threshold is \"two\": write a whole number"},
		{"health_checks.healthy_threshold", "4294967298", "write a whole number"},
		{"max_value_bytes", "1.5", "write a number of bytes"},
		{"max_value_bytes", "1MiB/s", "write a number of bytes"},
		{"max_value_bytes", "17MiB", "max_value_bytes is 17825792"},
		{"max_value_bytes", "9223372036854775807GiB", "write a smaller number"},
		{"max_hints", "0", "max_hints is 0"},
		{"join", "yes", "write default or manual or auto"},
		{"placement", "split", "write even or weighted"},
		{"rebalance.threshold", "2", "write 2%"},
		{"rebalance.threshold", "NaN", "write a percentage"},
		{"rebalance.threshold", "1e1", "write a percentage"},
		{"rebalance.threshold", "-5%", "write a percentage"},
		{"rebalance.threshold", "%", "write a percentage"},
		{"rebalance.threshold", "1%", "rebalance.threshold is 1%: want 5% to 1000%"},
		{"auto_scaling_group", "3", "write none"},
		{"auto_scaling_group.min_capacity", "0", "auto_scaling_group: min_capacity is 0: write 1 or more"},
		{"auto_scaling_group.min_capacity", "13", "auto_scaling_group: min_capacity is 13, above max_capacity, which is 12: write a max_capacity of 13 or more"},
		{"auto_scaling_group.max_capacity", "1001", "write 1000 or less"},
		{"auto_scaling_group.target_cpu_utilization", "0%", "or off"},
		{"auto_scaling_group.target_cpu_utilization", "120%", "auto_scaling_group: target_cpu_utilization is 120%: write at most 95%"},
		{"auto_scaling_group.target_cpu_utilization", "0.5%", "write 1% to 95%"},
		{"auto_scaling_group.target_cpu_utilization", "off", "auto_scaling_group: no target"},
		{"auto_scaling_group.target_operations", "many", "write a number"},
		{"auto_scaling_group.scale_up_cooldown", "0s", "auto_scaling_group: scale_up_cooldown is 0s: write 1s or more, such as 300s"},
		{"auto_scaling_group.scale_down_cooldown", "0s", "auto_scaling_group: scale_down_cooldown is 0s"},
	} {
		before := topology.DefaultSettings()
		s, err := before.With(map[string]string{tc.key: tc.value, "replace_after": "1h"})
		if err == nil || !strings.Contains(err.Error(), tc.want) || s != before {
			t.Errorf("%s=%s: %v, want %q", tc.key, tc.value, err, tc.want)
		}
	}
	if _, err := topology.DefaultSettings().With(map[string]string{"auto_scaling_group": "none", "auto_scaling_group.max_capacity": "9"}); err == nil {
		t.Error("a group is removed and changed at once")
	}
}

// drawSettings draws settings by drawing a text for some keys.
func drawSettings(t *rapid.T) topology.Settings {
	texts := map[string]*rapid.Generator[string]{
		"duration": rapid.Custom(func(t *rapid.T) string {
			return (time.Duration(rapid.Int64Range(10, 1e10).Draw(t, "ms")) * time.Millisecond).String()
		}),
		"percent": rapid.Map(rapid.Float64Range(0.05, 0.95), func(f float64) string { return topology.WritePart(f) }),
	}
	s := topology.DefaultSettings()
	for _, k := range topology.SettingKeys() {
		if !rapid.Bool().Draw(t, k.Name) {
			continue
		}
		for _, g := range texts {
			if next, err := s.With(map[string]string{k.Name: g.Draw(t, "text")}); err == nil {
				s = next
			}
		}
	}
	return s
}

// The texts of all settings make the same settings of any others.
func TestSettingsRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		a, b := drawSettings(t), drawSettings(t)
		got, err := b.With(a.Values())
		if err != nil || got != a {
			t.Fatalf("%v: %+v became %+v", err, a, got)
		}
		if d := topology.DiffSettings(a, got); len(d) != 0 {
			t.Fatalf("equal settings differ: %v", d)
		}
		same := a == b
		if (len(topology.DiffSettings(a, b)) == 0) != same || (a.Hash() == b.Hash()) != same {
			t.Fatalf("%+v and %+v: differ %v, hashes %x and %x", a, b, topology.DiffSettings(a, b), a.Hash(), b.Hash())
		}
		v := b
		v.Version++
		if v.Hash() != b.Hash() {
			t.Fatal("the version is part of the hash")
		}
	})
}

// Settings survive the wire and disks with their hash.
func TestSettingsTravel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := drawSettings(t)
		got, err := topology.FromProto(&topologyv1.Topology{ClusterId: "c", Vnodes: 2, Settings: s.Proto()})
		if err != nil || got.Settings != s || got.Settings.Hash() != s.Hash() {
			t.Fatalf("%v: %+v became %+v", err, s, got)
		}
	})
}

// Released software reads these bytes, and writes them. They must never change.
func TestSettingsOnTheWire(t *testing.T) {
	all, err := topology.DefaultSettings().With(map[string]string{
		"health_checks.interval": "20s", "health_checks.timeout": "5s", "health_checks.healthy_threshold": "4", "health_checks.unhealthy_threshold": "5",
		"max_value_bytes": "2MiB", "max_batch_bytes": "16MiB", "max_hint_bytes": "3GiB", "max_hints": "7", "max_hint_age": "4h", "replace_after": "0s",
		"auto_scaling_group.min_capacity": "4", "auto_scaling_group.max_capacity": "20", "auto_scaling_group.target_cpu_utilization": "50%", "auto_scaling_group.target_disk_utilization": "25%",
		"auto_scaling_group.target_operations": "1000", "auto_scaling_group.scale_up_cooldown": "1m", "auto_scaling_group.scale_down_cooldown": "2m",
		"join": "manual", "placement": "weighted", "rebalance.policy": "auto", "rebalance.threshold": "50%", "rebalance.quiet_cpu_utilization": "25%", "rebalance.cooldown": "3m",
		"backup.target": "/b", "backup.every": "1h", "backup.keep": "3", "backup.keep_for": "4m", "backup.except": "a,b", "backup.paused": "on",
		"access": "on", "redis.database_0": "r", "max_time_ahead": "2h",
	})
	if err != nil {
		t.Fatal(err)
	}
	all.TimeAhead.Since, all.TimeAhead.Until = 1000, 2000
	for want, s := range map[string]topology.Settings{
		"0a0b08b0ea0110904e18022003108080401880808004208080808004288097930530c0843d380140c0cf245a046576656e62190801119a9999999999c93f199a9999999999d93f2080dddb01":                                                                                                                                                                         topology.DefaultSettings(),
		"0a0b08a09c01108827180420051080808001188080800820808080800c2880f4ee06300738014a270804101419000000000000e03f21000000000000d03f290000000000408f4030e0d40338c0a90750015a0877656967687465646218080211000000000000e03f19000000000000d03f20a0fe0a680272160a022f621080dddb0118032203612c6228013080d30e78d00f800180bab7038801e80792010172": all,
	} {
		b, err := proto.MarshalOptions{Deterministic: true}.Marshal(s.Proto())
		if got := hex.EncodeToString(b); err != nil || got != want {
			t.Errorf("%+v is\n%s, want\n%s, %v", s, got, want, err)
		}
	}
	// What an older release did not send has its default, or is 0.
	d := topology.DefaultSettings()
	want := topology.Settings{MaxHints: d.MaxHints, Placement: d.Placement, Copysets: d.Copysets, Rebalance: d.Rebalance, Backup: d.Backup, MaxTimeAhead: d.MaxTimeAhead, MaxPartitionBytes: d.MaxPartitionBytes, MaxLinkAge: 7 * 24 * time.Hour,
		SentinelNames: d.SentinelNames, MaxCommandTime: d.MaxCommandTime, MaxScriptTime: d.MaxScriptTime, SlowRequest: d.SlowRequest}
	if got := topology.SettingsFromProto(nil); got != want {
		t.Errorf("nothing is %+v", got)
	}
}

// Settings without a field of their own travel as text. A later release may have others, and other values.
func TestNewSettingsOnTheWire(t *testing.T) {
	for from, to := range map[string]string{"max_time_ahead": "new", "backup.keep": "backup.new", "auto_scaling_group.max_capacity": "auto_scaling_group.new", "access": "join.new"} {
		defer topology.RenameSetting(from, to)()
	}
	d := topology.DefaultSettings()
	if pb := d.Proto(); pb.Values != nil {
		t.Errorf("the defaults are sent: %v", pb.Values)
	}
	values := map[string]string{"new": "2h", "backup.new": "3", "auto_scaling_group.new": "9", "join.new": "warn"}
	s, err := d.With(values)
	if err != nil {
		t.Fatal(err)
	}
	pb := s.Proto()
	if !maps.Equal(pb.Values, values) || topology.SettingsFromProto(pb) != s {
		t.Errorf("%v are %v, and then %+v", values, pb.Values, topology.SettingsFromProto(pb))
	}
	pb = d.Proto()
	pb.Values = map[string]string{"newer": "1", "new": "soon"}
	if got := topology.SettingsFromProto(pb); got != d {
		t.Errorf("what is unknown makes %+v", got)
	}
}

// Every part of the settings but their version is part of the hash.
func TestSettingsAreNamed(t *testing.T) {
	base := topology.DefaultSettings()
	base.AutoScalingGroup = topology.DefaultGroup()
	var walk func(v reflect.Value, name string, s *topology.Settings)
	walk = func(v reflect.Value, name string, s *topology.Settings) {
		if v.Kind() == reflect.Struct {
			for i := range v.NumField() {
				walk(v.Field(i), name+"."+v.Type().Field(i).Name, s)
			}
			return
		}
		before := reflect.New(v.Type()).Elem()
		before.Set(v)
		switch {
		case v.CanInt():
			v.SetInt(v.Int() + 1e9)
		case v.CanUint():
			v.SetUint(v.Uint() + 1)
		case v.CanFloat():
			v.SetFloat(v.Float() + 0.01)
		default:
			v.SetString("other")
		}
		if (s.Hash() == base.Hash()) != (name == ".Version") {
			t.Errorf("%s: another value and another hash do not go together", name)
		}
		v.Set(before)
	}
	s := base
	walk(reflect.ValueOf(&s).Elem(), "", &s)
}
