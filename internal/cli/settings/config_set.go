// Package settings has the commands for what people decide about a cluster: its settings, its namespaces, and how many
// nodes it may have.
package settings

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// settingsFlags are the flags of commands that change the cluster's settings.
type settingsFlags struct {
	dryRun, wait bool
	ifVersion    uint64
}

func (f *settingsFlags) add(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&f.dryRun, "dry-run", false, "only show what would change")
	cmd.Flags().BoolVar(&f.wait, "wait", true, "wait until the live nodes use the settings")
	cmd.Flags().Uint64Var(&f.ifVersion, "if-version", 0, "refuse the change unless the settings are at this version; 0 for any")
}

func ConfigSet(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var f settingsFlags
	var file string
	cmd := &cobra.Command{
		Use:   "set KEY VALUE",
		Short: "Change settings, all of them or none",
		Long: `Changes settings of the cluster, and shows what changed. If one of several settings is refused, none
is changed. KEY is a setting that kvctl config show lists; a YAML file has the same names, nested.
KEY=VALUE means the same as KEY VALUE.
Setting a key of auto_scaling_group creates the group if there is none; auto_scaling_group none
removes it.

Settings take effect without a restart. The command waits until all live nodes use them, but no
longer than 15 s. If some nodes do not use them by then, the exit code is 4, and the change stays in
force.`,
		Example: `  kvctl config set health_checks.interval 10s health_checks.timeout 2s
  kvctl config set auto_scaling_group.max_capacity 12
  kvctl config set auto_scaling_group none
  kvctl config set -f rules.yaml --dry-run`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				if file == "" {
					return fmt.Errorf("KEY and VALUE are missing: usage: %s", cmd.UseLine())
				}
				return nil
			}
			if file != "" {
				return errors.New("KEY and VALUE cannot be combined with --file")
			}
			if args = settingPairs(args); len(args)%2 == 1 {
				return fmt.Errorf("VALUE is missing for %q: want pairs of KEY and VALUE", args[len(args)-1])
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			values, err := settingValues(term, file, settingPairs(args))
			if err != nil {
				return err
			}
			return changeSettings(cmd.Context(), term, cluster, &adminv1.UpdateSettingsRequest{Values: values}, f)
		},
	}
	f.add(cmd)
	cmd.Flags().StringVarP(&file, "file", "f", "", "YAML file with the settings to change; - for stdin")
	return cmd
}

func ConfigRollback(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var f settingsFlags
	cmd := &cobra.Command{
		Use:     "rollback VERSION",
		Short:   "Return to the settings of an earlier version",
		Long:    "Sets the settings of an earlier version again, as a new version. kvctl config history lists them.",
		Example: "  kvctl config rollback 3",
		RunE: func(cmd *cobra.Command, args []string) error {
			version, err := parseSettingsVersion(args[0])
			if err != nil {
				return err
			}
			return changeSettings(cmd.Context(), term, cluster, &adminv1.UpdateSettingsRequest{RollbackTo: version}, f)
		},
	}
	f.add(cmd)
	return cmd
}

func parseSettingsVersion(s string) (uint64, error) {
	return terminal.ParseVersion(s, "the settings", "kvctl config history")
}

// settingPairs returns keys and values in turn. On the command line they may also be joined, as KEY=VALUE.
func settingPairs(args []string) (out []string) {
	for i := 0; i < len(args); i++ {
		if key, value, joined := strings.Cut(args[i], "="); joined {
			out = append(out, key, value)
		} else if out = append(out, key); i+1 < len(args) {
			i++
			out = append(out, args[i])
		}
	}
	return out
}

// settingValues returns the values to set by key, from a file and from the command line.
func settingValues(term *terminal.Terminal, file string, args []string) (map[string]string, error) {
	values := map[string]string{}
	if file != "" {
		var err error
		if values, err = readSettings(term, file); err != nil {
			return nil, err
		}
	}
	for i := 0; i < len(args); i += 2 {
		if _, twice := values[args[i]]; twice {
			return nil, terminal.Usagef("%s is given twice", args[i])
		}
		values[args[i]] = args[i+1]
	}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		if program := processSettingOf(key); program != "" {
			return nil, terminal.Usagef("%s is a setting of each process, not of the cluster: change it in the configuration of %s, and restart that process", key, program)
		}
	}
	return values, nil
}

// settingsUpdate is the answer to a change of the settings.
type settingsUpdate struct {
	before, after clusterstate.SettingsVersion
	warnings      []string
}

// updateSettings has the orchestrators change the settings.
func updateSettings(ctx context.Context, cluster *connect.Connection, r *adminv1.UpdateSettingsRequest) (settingsUpdate, error) {
	resp, err := cluster.Leader().UpdateSettings(ctx, r)
	return settingsUpdate{clusterstate.SettingsVersionFromProto(resp.GetBefore()), clusterstate.SettingsVersionFromProto(resp.GetAfter()), resp.GetWarnings()}, err
}

func changeSettings(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, r *adminv1.UpdateSettingsRequest, f settingsFlags) error {
	r.DryRun, r.IfVersion = f.dryRun, f.ifVersion
	u, err := updateSettings(ctx, cluster, r)
	if err != nil {
		return err
	}
	for _, w := range u.warnings {
		term.Warn("%s", w)
	}
	changes := topology.DiffSettings(u.before.Settings, u.after.Settings)
	follows := func(n *view.Node) bool { return settingsState(n, u.after) == followsSettings }
	late := func(n *view.Node) bool { return !follows(n) && n.Down() == "" }
	v := &view.Cluster{} // without nodes if the command does not wait
	if f.wait && !f.dryRun && len(changes) > 0 {
		if v, err = connect.Await(ctx, cluster, late); err != nil {
			term.Warn("the settings were changed, but it is not known which nodes use them: %s", err)
		}
	}
	version, acknowledged, waiting := u.after.Settings.Version, v.NamesOf(follows), v.Pick(late)
	reason := func(n *view.Node) string { return settingsReason(n, settingsState(n, u.after)) }
	doc := display.Object{
		"version", version, "epoch", u.after.Epoch, "dry_run", f.dryRun, // the epoch is 0 with dry_run
		"changes", topology.Convert(changes, settingChangeDoc), "warnings", u.warnings, "acknowledged", acknowledged,
		"waiting_for", topology.Convert(waiting, func(n *view.Node) display.Object { return display.Object{"name", n.Name, "reason", reason(n)} }),
	}
	write := func(w io.Writer) {
		if len(changes) == 0 {
			fmt.Fprintf(w, "nothing changes: the settings are the same as those of version %d\n", version)
			return
		}
		writeSettingChanges(w, changes)
		if f.dryRun {
			fmt.Fprintf(w, "\nnothing was changed: this would be version %d\n", version)
			return
		}
		fmt.Fprintf(w, "\nversion %d in epoch %s; no restart is needed\n", version, topology.EpochString(u.after.Epoch))
		if len(acknowledged) > 0 {
			fmt.Fprintf(w, "in use at %s\n", strings.Join(acknowledged, ", "))
		}
		for _, n := range waiting {
			fmt.Fprintf(w, "not yet at %s: %s\n", n.Name, reason(n))
		}
	}
	if err := term.Print(doc, write); err != nil {
		return err
	}
	if len(waiting) > 0 || err != nil {
		return terminal.ExitCodeError(terminal.ExitUnavailable)
	}
	return nil
}
