package topology

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/capacity"
	"github.com/kvasirdb/kvasir/internal/core/parse"
)

// AutoScalingGroup sets the bounds and targets for the number of data nodes.
type AutoScalingGroup capacity.Rules

// On reports whether there is such a group.
func (g AutoScalingGroup) On() bool { return g != AutoScalingGroup{} }

// DefaultGroup returns what a new group begins with.
func DefaultGroup() AutoScalingGroup { return defaults().AutoScalingGroup }

// validate returns an error that says what is wrong, and what to write instead.
func (g AutoScalingGroup) validate() error { return ofGroup(capacity.Rules(g).Validate()) }

func ofGroup(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", SettingGroup, err)
}

// CheckSettings returns an error if valid settings do not suit this cluster, and otherwise warnings
// for people.
func (t *Topology) CheckSettings(s Settings) (warnings []string, err error) {
	if h := s.HealthChecks; h.Timeout > h.Interval {
		return nil, fmt.Errorf("health_checks.timeout is %s: write health_checks.interval, which is %s, or less", h.Timeout, h.Interval)
	}
	if to := s.Backup.Target; to != t.Settings.Backup.Target && parse.HidePasswords(to) != to {
		return nil, errors.New("backup.target contains a password, which every user could read: write s3://BUCKET/PREFIX, and give the nodes AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
	}
	if to := s.Backup.Target; to != t.Settings.Backup.Target && to != "" && !filepath.IsAbs(to) && !strings.HasPrefix(to, "s3://") {
		return nil, fmt.Errorf("backup.target is %s: want a path that begins with /, because every node opens it, or s3://BUCKET/PREFIX", to)
	}
	if name := s.Database0; name != "" && name != t.Settings.Database0 {
		if err := t.checkDatabase0(name); err != nil {
			return nil, fmt.Errorf("%s: %w", KeyDatabase0, err)
		}
	}
	if warnings, err = t.checkLayout(s.Layout()); err != nil {
		return nil, fmt.Errorf("regions: %w", err)
	}
	g := s.AutoScalingGroup
	if s.ReplaceAfter == 0 {
		warnings = append(warnings, "replace_after is 0s: dead nodes are not replaced")
	}
	if !g.On() {
		return warnings, nil
	}
	n := t.Width()
	if !t.Formed() {
		n = min(3, max(1, t.FoundingNodes)) // as it will be
	}
	if err := capacity.Rules(g).ValidateFor(t.Vnodes, n); err != nil {
		if g != t.Settings.AutoScalingGroup {
			return nil, ofGroup(err)
		}
		warnings = append(warnings, ofGroup(err).Error()) // a namespace has grown since
	}
	if !s.JoinsAuto() {
		warnings = append(warnings, "join is manual: nodes that "+SettingGroup+" launches get no slots until you run kvctl ring apply")
	}
	if have := t.DataNodes(); t.Formed() && (have < g.MinCapacity || have > g.MaxCapacity) {
		warnings = append(warnings, fmt.Sprintf("there are %d data nodes, and %s allows %d to %d", have, SettingGroup, g.MinCapacity, g.MaxCapacity))
	}
	return warnings, nil
}
