package topology

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// This file moves the settings of a namespace between their four forms: the text of a flag, NamespaceSettings, the message of a request,
// and Namespace.

// Read adds the value of the setting's flag to some settings. The cluster checks the rules that depend on other settings.
func (k *NamespaceSetting) Read(text string, to *NamespaceSettings) error {
	return k.field.read(text, to)
}

// IsIn reports whether some settings have a value for this one.
func (k *NamespaceSetting) IsIn(set *NamespaceSettings) bool { return k.field.isIn(set) }

// Proto converts settings to their wire form.
func (set NamespaceSettings) Proto() *adminv1.NamespaceSettings {
	pb := &adminv1.NamespaceSettings{AutomaticN: set.AutomaticN}
	for _, k := range namespaceSettings {
		k.field.toWire(&set, pb.ProtoReflect())
	}
	return pb
}

// NamespaceSettingsFromProto converts the settings of a request. pb may be nil.
func NamespaceSettingsFromProto(pb *adminv1.NamespaceSettings) NamespaceSettings {
	set := NamespaceSettings{AutomaticN: pb.GetAutomaticN()}
	for _, k := range namespaceSettings {
		k.field.fromWire(pb.ProtoReflect(), &set)
	}
	return set
}

// applyTo changes the settings of a namespace. Errors are *Refusal.
func (set NamespaceSettings) applyTo(ns *Namespace) error {
	for _, k := range namespaceSettings {
		if err := k.field.apply(&set, ns); err != nil {
			return err
		}
	}
	if err := set.checkFeed(ns.Feed); err != nil {
		return err
	}
	return set.completeReporting(&ns.Reporting)
}

// settingField is a typedField of any type.
type settingField interface {
	read(text string, to *NamespaceSettings) error
	isIn(*NamespaceSettings) bool
	toWire(from *NamespaceSettings, to protoreflect.Message)
	fromWire(from protoreflect.Message, to *NamespaceSettings)
	// apply does nothing if from has no value for the field.
	apply(from *NamespaceSettings, to *Namespace) error
	inherit(from *Namespace, to *NamespaceSettings)
	value(*Namespace) reflect.Value
	copy(from, to *Namespace)
}

// typedField says where the value of a setting is in each of its forms.
type typedField[T any] struct {
	// wire is the name of the field in adminv1.NamespaceSettings.
	wire  protoreflect.Name
	parse func(text string) (T, error)
	given func(*NamespaceSettings) **T
	get   func(*Namespace) T
	// set accepts every value that get returns. Its errors are *Refusal.
	set func(*Namespace, T) error
}

// fieldAt returns the field of a setting that has the same type in Namespace as in NamespaceSettings.
func fieldAt[T any](wire protoreflect.Name, parse func(string) (T, error), given func(*NamespaceSettings) **T, at func(*Namespace) *T) typedField[T] {
	return typedField[T]{
		wire: wire, parse: parse, given: given,
		get: func(ns *Namespace) T { return *at(ns) },
		set: func(ns *Namespace, v T) error {
			*at(ns) = v
			return nil
		},
	}
}

func (f typedField[T]) read(text string, to *NamespaceSettings) error {
	v, err := f.parse(text)
	if err != nil {
		return err
	}
	*f.given(to) = &v
	return nil
}

func (f typedField[T]) isIn(set *NamespaceSettings) bool { return *f.given(set) != nil }

func (f typedField[T]) apply(from *NamespaceSettings, to *Namespace) error {
	if !f.isIn(from) {
		return nil
	}
	return f.set(to, **f.given(from))
}

func (f typedField[T]) inherit(from *Namespace, to *NamespaceSettings) {
	*f.given(to) = new(f.get(from))
}

func (f typedField[T]) value(ns *Namespace) reflect.Value { return reflect.ValueOf(f.get(ns)) }

func (f typedField[T]) copy(from, to *Namespace) {
	_ = f.set(to, f.get(from)) // set accepts what get returns
}

// On the wire, a duration is a number of milliseconds. All other values have a type that Go converts to theirs.

func (f typedField[T]) toWire(from *NamespaceSettings, to protoreflect.Message) {
	if !f.isIn(from) {
		return
	}
	var v any = **f.given(from)
	if d, isDuration := v.(time.Duration); isDuration {
		v = d.Milliseconds()
	}
	field := to.Descriptor().Fields().ByName(f.wire)
	wireType := reflect.TypeOf(field.Default().Interface())
	to.Set(field, protoreflect.ValueOf(reflect.ValueOf(v).Convert(wireType).Interface()))
}

func (f typedField[T]) fromWire(from protoreflect.Message, to *NamespaceSettings) {
	field := from.Descriptor().Fields().ByName(f.wire)
	if !from.Has(field) {
		return
	}
	v := from.Get(field).Interface()
	if reflect.TypeFor[T]() == reflect.TypeFor[time.Duration]() {
		v = fromMillis(v.(uint64))
	}
	*f.given(to) = new(reflect.ValueOf(v).Convert(reflect.TypeFor[T]()).Interface().(T))
}

// fromMillis returns a negative duration, which every setting refuses, for a number that no duration can hold.
func fromMillis(ms uint64) time.Duration {
	if ms > math.MaxInt64/uint64(time.Millisecond) {
		return -time.Millisecond
	}
	return time.Duration(ms) * time.Millisecond
}

// replicasField is the field of N, which can also be automatic.
type replicasField struct{ typedField[int] }

func (f replicasField) read(text string, to *NamespaceSettings) error {
	if text == "auto" {
		to.N, to.AutomaticN = nil, true
		return nil
	}
	to.AutomaticN = false
	if err := f.typedField.read(text, to); err != nil {
		return fmt.Errorf("%w, or auto", err)
	}
	return nil
}

func (f replicasField) isIn(set *NamespaceSettings) bool { return set.N != nil || set.AutomaticN }

// inherit lets the N of the copy grow with its cluster if nobody has chosen the N of the original.
func (f replicasField) inherit(from *Namespace, to *NamespaceSettings) {
	switch {
	case from.N >= DefaultN || from.NChoice == NChosen:
		to.N = new(from.N)
	case from.W != quorum.Majority || from.R != quorum.Majority || !from.Layout.IsZero():
		// The quorums may be meant for this N, so the orchestrators have to raise N step by step.
		to.N, to.AutomaticN = new(from.N), true
	}
}

// quorumField returns the field of W or R. letter is for messages.
func quorumField(wire protoreflect.Name, letter string, given func(*NamespaceSettings) **string, at func(*Namespace) *quorum.Spec) typedField[string] {
	return typedField[string]{
		wire: wire, given: given, parse: quorum.Normalize,
		get: func(ns *Namespace) string { return at(ns).String() },
		set: func(ns *Namespace, text string) error {
			spec, err := quorum.Parse(text)
			if err == nil && spec.IsZero() {
				err = errors.New(`bad quorum "": want a count (2), a percent (40%), one, quorum or all`)
			}
			if err != nil {
				return Refuse(Invalid, "BAD_QUORUM", letter+": "+err.Error(), "field", wire, "value", text)
			}
			*at(ns) = spec
			return nil
		},
	}
}

// These read the values of flags.

func asItIs(text string) (string, error) { return text, nil }

func parseCount(most int) func(string) (int, error) {
	return func(text string) (int, error) { return parse.Count(text, 1, most) }
}

func parseSpan(least time.Duration) func(string) (time.Duration, error) {
	return func(text string) (time.Duration, error) {
		d, err := parse.WholeMillis(text)
		if err == nil && d < least {
			err = fmt.Errorf("want %s or more", least)
		}
		return d, err
	}
}

func parseEither(yes, no, want string) func(string) (bool, error) {
	return func(text string) (bool, error) {
		if text != yes && text != no {
			return false, errors.New(want)
		}
		return text == yes, nil
	}
}

func parseBytes(text string) (uint64, error) {
	n, err := parse.Size(text)
	return uint64(n), err
}

func parseRegion(text string) (string, error) {
	if text == "any" {
		return "", nil
	}
	return text, nil
}

func parseFeed(text string) (time.Duration, error) {
	if text == off {
		return 0, nil
	}
	d, err := parse.WholeMillis(text)
	if err != nil || d < 0 {
		return 0, errors.New("want how long changes are kept, such as 24h or 7d, or off")
	}
	return d, nil
}
