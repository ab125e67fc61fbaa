package orchestrator

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func (s controlService) UpdateSettings(ctx context.Context, r *adminv1.UpdateSettingsRequest) (*adminv1.UpdateSettingsResponse, error) {
	var u settingsUpdate
	decide := func(state *clusterstate.State) (_ *topologyv1.Command, err error) {
		u, err = updateSettings(state, r)
		return u.cmd, err
	}
	state := s.o.machine.state.Load()
	if state == nil {
		return nil, noLeader()
	}
	if _, err := decide(state); err != nil {
		return nil, err
	}
	if err := s.o.checkMode(ctx, state.Topology, u.after.Settings.Access); err != nil {
		return nil, err
	}
	if err := s.o.checkAllEncrypted(ctx, state.Topology, u.after.Settings); err != nil {
		return nil, err
	}
	if err := keepsOut(state.Topology, u.after.Settings.Access, access.From(ctx)); err != nil {
		return nil, err
	}
	if !r.GetDryRun() {
		a, err := s.o.changeFor(ctx, func(state *clusterstate.State) (*topologyv1.Command, error) {
			cmd, err := decide(state)
			if err == nil {
				err = keepsOut(state.Topology, u.after.Settings.Access, access.From(ctx)) // rights may have changed since
			}
			return cmd, err
		})
		if err != nil {
			return nil, err
		}
		u.after = a.state.SettingsInUse()
		if u.after.Settings.Access != u.before.Settings.Access {
			u.warnings = append(u.warnings, modeWarnings(a.state.Topology, s.o.awaitEpoch(ctx, a.state.Topology))...)
		}
	}
	return &adminv1.UpdateSettingsResponse{Before: u.before.Proto(), After: u.after.Proto(), Warnings: u.warnings}, nil
}

// settingsUpdate is the result of a request to change settings. The epoch of after is 0 until the
// orchestrators have agreed.
type settingsUpdate struct {
	cmd           *topologyv1.Command
	before, after clusterstate.SettingsVersion
	warnings      []string
}

// updateSettings returns the command that changes the settings.
func updateSettings(s *clusterstate.State, r *adminv1.UpdateSettingsRequest) (settingsUpdate, error) {
	t := s.Topology
	u := settingsUpdate{before: s.SettingsInUse()}
	if v := r.GetIfVersion(); v != 0 && v != t.Settings.Version {
		return u, kverror.Errorf(codes.Aborted, "SETTINGS_CHANGED", "the settings have changed: the request was made for version %[2]d, and they are at version %[1]d; see the difference with kvctl config diff %[2]d, then try again", t.Settings.Version, v).
			With("version", t.Settings.Version).With("expected_version", v)
	}
	next, back, err := wantedSettings(s, r)
	if err != nil {
		return u, err
	}
	if u.warnings, err = t.CheckSettings(next); err != nil {
		return u, badSettings(err)
	}
	if next.RedisValueBytes != 0 {
		if err := t.NeedVersion(topology.VersionConversions, topology.KeyRedisValueBytes); err != nil {
			return u, err
		}
	}
	if next.RequireEncryption == topology.On {
		if err := t.NeedVersion(topology.VersionEncryption, topology.KeyRequireEncryption); err != nil {
			return u, err
		}
	}
	if next.RedisVersion != "" {
		if err := t.NeedVersion(topology.VersionRedis8, topology.KeyRedisVersion); err != nil {
			return u, err
		}
	}
	if next.Regions != t.Settings.Regions && changing(s) {
		return u, kverror.Errorf(codes.FailedPrecondition, "RING_CHANGING", "regions cannot change during an operation: see kvctl operation ls")
	}
	what := topology.DescribeChanges(topology.DiffSettings(t.Settings, next))
	u.after = u.before
	next.Version = t.Settings.Version
	if next != t.Settings {
		u.after = clusterstate.SettingsVersion{Settings: next, What: back + what}
		u.after.Settings.Version++
	}
	u.cmd = command(t, subjectSettings, "", back+what, clusterstate.SettingsMutation(next))
	return u, nil
}

// subjectSettings is the subject of the history's entries on settings, including corrections of
// nodes.
const subjectSettings = "settings"

// wantedSettings returns the requested settings. If they are those of an earlier version, back says
// so for the history.
func wantedSettings(s *clusterstate.State, r *adminv1.UpdateSettingsRequest) (next topology.Settings, back string, err error) {
	v := r.GetRollbackTo()
	switch {
	case v != 0 && len(r.GetValues()) > 0:
		return next, "", kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "a request can either restore a version or set values, not both")
	case v != 0:
		next, err = s.SettingsOf(v)
		next.TimeAhead = s.Topology.Settings.TimeAhead // time does not go back
		return next, fmt.Sprintf("back to version %d: ", v), err
	case len(r.GetValues()) == 0:
		return next, "", kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "the request contains no settings")
	}
	if next, err = s.Topology.SettingsWith(r.GetValues()); err != nil {
		err = badSettings(err)
	}
	return next, "", err
}

func badSettings(err error) error {
	return kverror.Errorf(codes.InvalidArgument, "BAD_SETTINGS", "%s", err.Error())
}

func (s controlService) ListSettings(context.Context, *adminv1.ListSettingsRequest) (*adminv1.ListSettingsResponse, error) {
	state := s.o.machine.state.Load()
	if state == nil {
		return nil, noLeader()
	}
	resp := &adminv1.ListSettingsResponse{Versions: topology.Convert(state.SettingsVersions, clusterstate.SettingsVersion.Proto)}
	if len(resp.Versions) == 0 {
		resp.Versions = append(resp.Versions, state.SettingsInUse().Proto())
	}
	return resp, nil
}

// settleTime is how long after a change of settings the leader probes the nodes more often, to know
// soon that they have applied it.
const settleTime = 10 * time.Second

// settling reports whether settings have changed recently and a healthy node has not applied them
// yet, as far as is known.
func settling(s *clusterstate.State, v view) bool {
	if s == nil {
		return false
	}
	use := s.SettingsInUse()
	if v.nowMillis-use.AtMillis > settleTime.Milliseconds() {
		return false
	}
	return slices.ContainsFunc(s.Topology.Nodes, func(n topology.Node) bool {
		return v.healthy(n.Incarnation) && v.epoch(n.Incarnation) < use.Epoch
	})
}

// minCorrectionInterval is the least time between two equal corrections of a node. A difference stays if the
// node's software does not know a setting.
const minCorrectionInterval = 10 * time.Minute

// correctSettings returns the command that corrects a node which reports the newest epoch, but uses
// other settings. The command only raises the epoch. The delta to the new epoch contains the
// checksum of the whole topology, so a node that has something else asks for all of it. That also
// corrects others that have got the wrong topology from this node, and no epoch ever stands for two
// topologies.
func correctSettings(s *clusterstate.State, v view) *topologyv1.Command {
	t := s.Topology
	want := t.Settings.Hash()
	for i := range t.Nodes {
		n := &t.Nodes[i]
		status := v.status(n.Incarnation)
		hash := status.GetSettingsHash()
		if !v.healthy(n.Incarnation) || status.GetEpoch() != t.Epoch || hash == 0 || hash == want {
			continue
		}
		what := fmt.Sprintf("it used other settings than version %d (hash %016x, not %016x): corrected, it fetches the whole topology again", t.Settings.Version, hash, want)
		if !correctedRecently(s, n.Name, what, v.nowMillis) {
			return command(t, subjectSettings, n.Name, what)
		}
	}
	return nil
}

// correctedRecently reports whether the last correction of a node was the same, and was made recently.
func correctedRecently(s *clusterstate.State, name, what string, nowMillis int64) bool {
	for i := len(s.History) - 1; i >= 0; i-- {
		if c := &s.History[i]; c.Subject == subjectSettings && c.Name == name {
			return c.What == what && nowMillis-c.AtMillis < minCorrectionInterval.Milliseconds()
		}
	}
	return false
}
