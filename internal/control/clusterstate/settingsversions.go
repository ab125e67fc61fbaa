package clusterstate

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// SettingsVersion is one state of the cluster's settings.
type SettingsVersion struct {
	Settings topology.Settings
	Epoch    uint64
	// AtMillis is milliseconds since 1970.
	AtMillis int64
	// What describes the change to people.
	What string
}

// maxSettingsVersions is how many versions are kept.
const maxSettingsVersions = 100

// setSettings replaces the cluster's settings if they differ.
func (d *draft) setSettings(pb *topologyv1.SetSettings) {
	next := topology.SettingsFromProto(pb.GetSettings())
	next.Version = d.Topology.Settings.Version
	if next == d.Topology.Settings {
		return
	}
	next.Version++
	d.Topology.Settings = next
	d.changed, d.settings = true, true
}

// SettingsMutations returns the mutations that change the settings from one state to another, and the
// version of the result.
//
// Orchestrators of earlier releases do not know some settings: the first release did not know access,
// and each may lack some of topologyv1.Settings.values. If nothing else changes, they see two equal
// states and do not raise the epoch, so after a return to that release the orchestrators would count
// epochs differently. Therefore another setting changes first, and changes back in the same epoch.
func SettingsMutations(from, to topology.Settings) (all []*topologyv1.Mutation, version uint64) {
	set := func(s topology.Settings) {
		all = append(all, &topologyv1.Mutation{Kind: &topologyv1.Mutation_SetSettings{SetSettings: &topologyv1.SetSettings{Settings: s.Proto()}}})
	}
	to.Version = from.Version
	if to == from {
		set(to)
		return all, from.Version
	}
	other := to
	other.Access, other.MaxTimeAhead, other.TimeAhead = from.Access, from.MaxTimeAhead, from.TimeAhead
	known := other.Proto()
	known.Values = from.Proto().GetValues()
	if proto.Equal(known, from.Proto()) {
		other.MaxHints++
		set(other)
	}
	set(to)
	return all, from.Version + uint64(len(all))
}

// keepSettings keeps the settings in use as a version.
func (s *State) keepSettings(atMillis int64, what string) {
	s.SettingsVersions = append(s.SettingsVersions, SettingsVersion{s.Topology.Settings, s.Topology.Epoch, atMillis, what})
	if extra := len(s.SettingsVersions) - maxSettingsVersions; extra > 0 {
		s.SettingsVersions = slices.Delete(s.SettingsVersions, 0, extra)
	}
}

// Proto converts a version to its wire form.
func (v SettingsVersion) Proto() *topologyv1.SettingsVersion {
	return &topologyv1.SettingsVersion{Settings: v.Settings.Proto(), Epoch: v.Epoch, AtMs: uint64(v.AtMillis), What: v.What}
}

// SettingsVersionFromProto converts a version.
func SettingsVersionFromProto(pb *topologyv1.SettingsVersion) SettingsVersion {
	return SettingsVersion{topology.SettingsFromProto(pb.GetSettings()), pb.GetEpoch(), int64(pb.GetAtMs()), pb.GetWhat()}
}

// SettingsInUse returns the version of the settings that are in use.
func (s *State) SettingsInUse() SettingsVersion {
	if n := len(s.SettingsVersions); n > 0 {
		return s.SettingsVersions[n-1]
	}
	return SettingsVersion{Settings: s.Topology.Settings} // an older release kept no versions
}

// SettingsOf returns the settings of a version, or a refusal.
func (s *State) SettingsOf(version uint64) (topology.Settings, error) {
	for _, v := range s.SettingsVersions {
		if v.Settings.Version == version {
			return v.Settings, nil
		}
	}
	oldest := s.Topology.Settings.Version
	if len(s.SettingsVersions) > 0 {
		oldest = s.SettingsVersions[0].Settings.Version
	}
	return topology.Settings{}, topology.Refuse(topology.NotFound, "SETTINGS_VERSION_NOT_FOUND",
		fmt.Sprintf("version %d of the settings is not kept: there are versions %d to %d", version, oldest, s.Topology.Settings.Version),
		"version", version, "oldest", oldest, "newest", s.Topology.Settings.Version)
}
