package clusterstate

import (
	"fmt"
	"slices"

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

// SettingsMutation returns the mutation that replaces the settings.
func SettingsMutation(to topology.Settings) *topologyv1.Mutation {
	return &topologyv1.Mutation{Kind: &topologyv1.Mutation_SetSettings{SetSettings: &topologyv1.SetSettings{Settings: to.Proto()}}}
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
