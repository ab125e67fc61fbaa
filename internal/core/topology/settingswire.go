package topology

import (
	"cmp"
	"reflect"
	"strings"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Released software reads and writes a field of topologyv1.Settings for each setting that it knows. A
// setting without such a field travels as text in Settings.values, unless it has its default.

// Proto converts settings to their wire form.
func (s Settings) Proto() *topologyv1.Settings {
	pb := &topologyv1.Settings{Version: s.Version, TimeAheadSinceMs: uint64(s.TimeAhead.Since), TimeAheadUntilMs: uint64(s.TimeAhead.Until)}
	d := DefaultSettings()
	for _, k := range settingKeys {
		if in, f := k.wire(pb.ProtoReflect(), true); f != nil {
			in.Set(f, toWire(f, k.in(&s)))
		} else if text := k.Get(s); text != k.Get(d) {
			if pb.Values == nil {
				pb.Values = map[string]string{}
			}
			pb.Values[k.Name] = text
		}
	}
	// What the first releases did not know is left out while it has its default. Their checksums of a
	// topology then remain the same as those of later releases.
	if s.MaxTimeAhead == d.MaxTimeAhead {
		pb.MaxTimeAheadMs = 0
	}
	if s.Backup == d.Backup {
		pb.Backups = nil
	}
	if !s.AutoScalingGroup.On() {
		pb.AutoScalingGroup = nil
	}
	return pb
}

// SettingsFromProto converts settings. Those that an older release did not have get their defaults,
// and those of later releases are ignored.
func SettingsFromProto(pb *topologyv1.Settings) Settings {
	d := DefaultSettings()
	s := Settings{
		Version: pb.GetVersion(), TimeAhead: hlc.Slew{Since: int64(pb.GetTimeAheadSinceMs()), Until: int64(pb.GetTimeAheadUntilMs())},
		Rebalance: d.Rebalance, Backup: d.Backup, // unless there are such messages
	}
	for _, k := range settingKeys {
		if in, f := k.wire(pb.ProtoReflect(), false); f != nil {
			if in.IsValid() {
				fromWire(in.Get(f), k.in(&s))
			}
		} else if text, given := pb.GetValues()[k.Name]; !given || k.form.read(text, k.in(&s)) != nil {
			k.in(&s).Set(k.in(&d))
		}
	}
	s.MaxHints, s.Placement, s.MaxTimeAhead = cmp.Or(s.MaxHints, d.MaxHints), cmp.Or(s.Placement, d.Placement), cmp.Or(s.MaxTimeAhead, d.MaxTimeAhead)
	return s
}

// wireNames replaces the names of settings that are different in the wire form.
var wireNames = strings.NewReplacer("backup.", "backups.", KeyDatabase0, "database_0")

// wire returns the field of a setting in the wire form, and the message that the field is in. The
// field is nil if there is none. To change the field, the message is created if it is missing.
func (k *Setting) wire(m protoreflect.Message, change bool) (protoreflect.Message, protoreflect.FieldDescriptor) {
	group, name, grouped := strings.Cut(wireNames.Replace(k.Name), ".")
	if !grouped {
		name = group
	} else if g := m.Descriptor().Fields().ByName(protoreflect.Name(group)); g == nil || g.Message() == nil {
		return nil, nil
	} else if change {
		m = m.Mutable(g).Message()
	} else {
		m = m.Get(g).Message()
	}
	fields := m.Descriptor().Fields()
	return m, cmp.Or(fields.ByName(protoreflect.Name(name)), fields.ByName(protoreflect.Name(name+"_ms")))
}

// toWire converts the value of a setting to the type that a field has.
func toWire(f protoreflect.FieldDescriptor, v reflect.Value) protoreflect.Value {
	if f.Kind() == protoreflect.BoolKind {
		return protoreflect.ValueOfBool(Switch(v.Uint()) == On)
	}
	if d, ok := v.Interface().(time.Duration); ok {
		v = reflect.ValueOf(d.Milliseconds())
	}
	return protoreflect.ValueOf(v.Convert(reflect.TypeOf(f.Default().Interface())).Interface())
}

// fromWire is the inverse of toWire.
func fromWire(from protoreflect.Value, to reflect.Value) {
	v := reflect.ValueOf(from.Interface())
	if v.Kind() == reflect.Bool {
		v = reflect.ValueOf(map[bool]Switch{false: Off, true: On}[v.Bool()])
	}
	to.Set(v.Convert(to.Type()))
	if to.Type() == reflect.TypeFor[time.Duration]() {
		to.SetInt(to.Int() * int64(time.Millisecond))
	}
}
