package topology

import (
	"math"
	"reflect"
	"slices"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// unusualValues has a value for each setting that is not its default.
var unusualValues = map[string]string{
	"conditional": "true", "partition": "tag", "n": "5", "w": "all", "r": "one", "read-repair": "async", "repair-chance": "10%", "hints": "off",
	"ttl": "7d", "reporting": "degrade", "reporting-copies": "2", "reporting-timeout": "1s", "audit": "all", "feed": "1h", "feed-values": "false",
	"read-only": "true", "proposer-region": "eu", "reads": "local", "max-bytes": "1GiB", "when-full": "evict", "max-rate-per-node": "100",
}

// unusualSettings returns the unusualValues of all settings, except some.
func unusualSettings(t *testing.T, except ...string) (set NamespaceSettings) {
	t.Helper()
	for _, k := range namespaceSettings {
		if slices.Contains(except, k.Name) {
			continue
		}
		if err := k.Read(unusualValues[k.Name], &set); err != nil {
			t.Fatalf("%s needs a value in unusualValues: %v", k.Name, err)
		}
	}
	return set
}

func namespaceWith(t *testing.T, set NamespaceSettings) Namespace {
	t.Helper()
	ns := defaultsOf("a", DefaultN)
	if err := set.applyTo(&ns); err != nil {
		t.Fatal(err)
	}
	return ns
}

func namesIn(set NamespaceSettings) (names []string) {
	for _, k := range namespaceSettings {
		if k.IsIn(&set) {
			names = append(names, k.Name)
		}
	}
	return names
}

func TestEveryFieldOfNamespaceSettingsHasARow(t *testing.T) {
	set := unusualSettings(t)
	set.AutomaticN = true // --n auto
	v := reflect.ValueOf(set)
	for i := range v.NumField() {
		if v.Field(i).IsZero() {
			t.Errorf("NamespaceSettings.%s has no row in namespaceSettings", v.Type().Field(i).Name)
		}
	}
	pb := set.Proto()
	fields := pb.ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		const ignored protoreflect.Name = "one_round_trip"
		if f := fields.Get(i); !pb.ProtoReflect().Has(f) && f.Name() != ignored {
			t.Errorf("the field %s of the message has no row in namespaceSettings", f.Name())
		}
	}
	if got := NamespaceSettingsFromProto(pb); !reflect.DeepEqual(got, set) {
		t.Errorf("the settings have changed on the wire: %v became %v", pb, got.Proto())
	}
}

// Each setting is stored, shown and named in the history.
func TestNamespaceSettingsAreComplete(t *testing.T) {
	all := namespaceWith(t, unusualSettings(t))
	if stored, err := NamespaceFromProto(all.Proto()); err != nil || !reflect.DeepEqual(stored, all) {
		t.Errorf("the stored form loses a setting: %+v became %+v, %v", all, stored, err)
	}
	for _, k := range namespaceSettings {
		if k.Takes == "" || k.Help == "" || slices.Contains(k.Inheritance[:], 0) {
			t.Errorf("the row of %s is not complete", k.Name)
		}
		var usual NamespaceSettings
		if err := k.Read(k.Default, &usual); err != nil {
			t.Fatalf("the default of %s: %v", k.Name, err)
		}
		if usual.AutomaticN {
			usual.N = new(DefaultN)
		}
		other := all
		if err := usual.applyTo(&other); err != nil {
			t.Fatal(err)
		}
		needed := NamespaceSettings{}
		if k.matters != nil && k.matters(&other) { // the setting is part of an earlier one
			needed = unusualSettings(t, k.Name)
		}
		fresh := namespaceWith(t, needed)
		if got, want := k.field.value(&fresh), k.field.value(&other); !got.Equal(want) {
			t.Errorf("%s is %v in a new namespace, and its row says %v", k.Name, got, want)
		}
		if slices.Equal(all.SettingLines(), other.SettingLines()) || slices.Equal(all.SettingsDoc(), other.SettingsDoc()) {
			t.Errorf("kvctl namespace show does not show %s", k.Name)
		}
		if len(all.ChangesFrom(&other)) == 0 && k.Name != "n" { // an operation changes N, and has its own history
			t.Errorf("the history does not name a change of %s", k.Name)
		}
	}
}

func TestInheritance(t *testing.T) {
	plain := namespaceWith(t, unusualSettings(t, "conditional", "proposer-region", "reads"))
	conditional := namespaceWith(t, unusualSettings(t, "w", "r"))
	small := defaultsOf("a", 1)
	throttled := namespaceWith(t, NamespaceSettings{MaxRatePerNode: new(uint64(100))})
	for name, c := range map[string]struct {
		got  NamespaceSettings
		want []string
	}{
		"restore": {plain.Inherited(ForRestore), []string{"conditional", "partition", "n", "w", "r", "read-repair", "repair-chance", "hints", "ttl",
			"reporting", "reporting-copies", "reporting-timeout", "audit"}},
		"restore, conditional": {conditional.Inherited(ForRestore), []string{"conditional", "partition", "n", "read-repair", "repair-chance", "hints", "ttl",
			"reporting", "reporting-copies", "reporting-timeout", "audit", "proposer-region", "reads"}},
		"restore, automatic N":  {small.Inherited(ForRestore), []string{"conditional", "w", "r", "read-repair", "repair-chance", "hints", "ttl", "audit"}},
		"restore, with records": {plain.InheritedAt(ForRestore, AfterRecords), []string{"feed", "feed-values"}},
		"restore, at the end":   {plain.InheritedAt(ForRestore, AtTheEnd), []string{"max-bytes", "when-full", "max-rate-per-node"}},
		"restore, one limit":    {throttled.InheritedAt(ForRestore, AtTheEnd), []string{"max-bytes", "when-full", "max-rate-per-node"}},
		"restore, no limits":    {small.InheritedAt(ForRestore, AfterRecords, AtTheEnd), nil},
		"standby": {conditional.Inherited(ForStandby), []string{"conditional", "partition", "read-repair", "repair-chance", "hints", "ttl", "audit",
			"feed", "feed-values", "reads", "max-bytes", "when-full", "max-rate-per-node"}},
		"link": {plain.Inherited(ForLink), []string{"partition", "ttl"}},
	} {
		if got := namesIn(c.got); !slices.Equal(got, c.want) {
			t.Errorf("%s inherits %v, want %v", name, got, c.want)
		}
	}

	filled := plain
	filled.resetLateSettings()
	want := plain
	want.Feed, want.Limits, want.ReadOnly = Feed{}, Limits{}, false
	if !reflect.DeepEqual(filled, want) {
		t.Errorf("a conversion fills %+v, want %+v", filled, want)
	}

	follower, changed := small.Following(&plain)
	want = small
	want.TTL, want.Audit, want.Limits = plain.TTL, plain.Audit, Limits{MaxBytes: plain.Limits.MaxBytes, Evict: true}
	if !changed || !reflect.DeepEqual(follower, want) {
		t.Errorf("a standby becomes %+v, want %+v", follower, want)
	}
	want.Audit = AuditOff
	if _, changed := follower.Following(&want); changed {
		t.Error("a standby has lowered its audit mode")
	}
}

// A number of milliseconds must not wrap around to a short duration.
func TestHugeDurationsAreRefused(t *testing.T) {
	const wraps = math.MaxUint64/1_000_000 + 1000
	set := NamespaceSettingsFromProto(&adminv1.NamespaceSettings{TtlMs: new(uint64(wraps))})
	if ns := namespaceWith(t, set); ns.validate() == nil {
		t.Errorf("the TTL is %s", ns.TTL)
	}
}
