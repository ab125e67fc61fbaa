package topology

import "slices"

// This file says which settings a copy of a namespace gets from the original. The rows of namespaceSettings decide that.

// Heir is a kind of copy of a namespace.
type Heir uint8

const (
	// ForRestore is a namespace that is restored from a backup.
	ForRestore Heir = iota
	// ForStandby is a standby in another cluster.
	ForStandby
	// ForLink is a namespace that a link creates in another cluster.
	ForLink
	// ForConversion is the namespace that replaces one of another kind.
	ForConversion
	heirs
)

// Inheritance says whether and when a copy gets a setting of the original. The zero value is invalid, so that no row can forget a copy.
type Inheritance uint8

// Inheritances has an Inheritance for each Heir.
type Inheritances [heirs]Inheritance

const (
	// NotInherited: the copy has the default.
	NotInherited Inheritance = iota + 1
	// AtCreation: the copy is created with the setting.
	AtCreation
	// AfterRecords: the copy gets the setting once it has the records. Until then, a feed would log each of them, and a limit could
	// refuse or evict some.
	AfterRecords
	// AtTheEnd: a restored namespace gets the setting in the last step. If it replaces another namespace, that is after the swap,
	// because limits stay with a name.
	AtTheEnd
	// Followed: a standby is created with the setting, and takes over later changes of its primary.
	Followed
	// FollowedUpward: as Followed, but the standby may have a higher value than its primary.
	FollowedUpward
	// Chosen: the person who converts the namespace chooses the value.
	Chosen
)

// Inherited returns the settings that a new copy of the namespace is created with. The copy is writable.
// REQUIRES: the namespace comes from Topology.Portable, or the copy does not inherit N.
func (ns *Namespace) Inherited(by Heir) NamespaceSettings {
	return ns.InheritedAt(by, AtCreation, Followed, FollowedUpward)
}

// InheritedAt returns the settings that a copy of the namespace gets at some stages.
func (ns *Namespace) InheritedAt(by Heir, stages ...Inheritance) (set NamespaceSettings) {
	for _, k := range namespaceSettings {
		matters := k.matters == nil || k.matters(ns)
		if matters && slices.Contains(stages, k.Inheritance[by]) {
			k.field.inherit(ns, &set)
		}
	}
	return set
}

// SettingsLike returns the settings for an empty namespace that behaves like another one of this cluster. They are those that a restore
// begins with, so the new namespace has no feed and no limits.
func (t *Topology) SettingsLike(ns *Namespace) NamespaceSettings {
	model := *ns
	model.NChoice = t.portableNChoice(ns)
	return model.Inherited(ForRestore)
}

// Following returns a standby with the settings that it takes over from its primary, and whether that changes any.
func (ns Namespace) Following(primary *Namespace) (_ Namespace, changed bool) {
	for _, k := range namespaceSettings {
		own, theirs := k.field.value(&ns), k.field.value(primary)
		differs := k.Inheritance[ForStandby] == Followed && !own.Equal(theirs)
		isLower := k.Inheritance[ForStandby] == FollowedUpward && own.Uint() < theirs.Uint()
		if differs || isLower {
			k.field.copy(primary, &ns)
			changed = true
		}
	}
	return ns, changed
}

// sameFollowedSettings reports whether two namespaces agree in the settings that a standby cannot choose for itself.
func (ns *Namespace) sameFollowedSettings(other *Namespace) bool {
	return !slices.ContainsFunc(namespaceSettings, func(k NamespaceSetting) bool {
		return k.Inheritance[ForStandby] == Followed && !k.field.value(ns).Equal(k.field.value(other))
	})
}

// resetLateSettings gives the settings their defaults that only the serving namespace of a conversion has.
func (ns *Namespace) resetLateSettings() {
	usual := defaultsOf(ns.Name, ns.N)
	for _, k := range namespaceSettings {
		if k.Inheritance[ForConversion] == AfterRecords {
			k.field.copy(&usual, ns)
		}
	}
}
