package settings

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// settingsVersions returns the stored versions of the settings, at least one, oldest first.
func settingsVersions(ctx context.Context, cluster *connect.Connection) ([]clusterstate.SettingsVersion, error) {
	resp, err := cluster.Leader().ListSettings(ctx, &adminv1.ListSettingsRequest{})
	if err == nil && len(resp.GetVersions()) == 0 {
		err = fmt.Errorf("the orchestrators have stored no settings")
	}
	return topology.Convert(resp.GetVersions(), clusterstate.SettingsVersionFromProto), err
}

func ConfigHistory(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use:   "history",
		Short: "Show how the settings changed",
		Long: `Shows the last versions of the settings, about 100, oldest first. kvctl events --subject settings
also shows when the orchestrators corrected the settings of a node.`,
		Example: "  kvctl config history",
		RunE: func(cmd *cobra.Command, _ []string) error {
			versions, err := settingsVersions(cmd.Context(), cluster)
			if err != nil {
				return err
			}
			docs, tab := []display.Object{}, display.NewTable(">VERSION", ">EPOCH", "WHEN", "WHAT")
			for _, v := range versions {
				docs = append(docs, display.Object{
					"version", v.Settings.Version, "epoch", v.Epoch, "at", display.TimeDoc(v.AtMillis), "what", v.What, "settings", settingsDocOf(v.Settings),
				})
				tab.Add(v.Settings.Version, topology.EpochString(v.Epoch), time.UnixMilli(v.AtMillis).UTC().Format(time.RFC3339), v.What)
			}
			return term.Print(docs, tab.Write)
		},
	}
}

func ConfigDiff(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var file string
	cmd := &cobra.Command{
		Use:   "diff [VERSION [VERSION]]",
		Short: "Show the differences between two versions of the settings",
		Long: `Shows what the last change of the settings changed. With one VERSION it compares that version to the
settings in use, with two it compares them to each other. With --file it shows what kvctl config set
would change with that file.`,
		Example: `  kvctl config diff
  kvctl config diff 3
  kvctl config diff 3 5
  kvctl config diff -f rules.yaml`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if file == "" {
				return diffVersions(cmd.Context(), term, cluster, args)
			}
			if len(args) > 0 {
				return terminal.Usagef("VERSION cannot be combined with --file")
			}
			values, err := settingValues(term, file, nil)
			if err != nil {
				return err
			}
			u, err := updateSettings(cmd.Context(), cluster, &adminv1.UpdateSettingsRequest{Values: values, DryRun: true})
			if err != nil {
				return err
			}
			return printDiff(term, u.before.Settings, u.after.Settings, 0)
		},
	}
	cmd.Flags().StringVarP(&file, "file", "f", "", "YAML file with settings; - for stdin")
	return cmd
}

func diffVersions(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, args []string) error {
	versions, err := settingsVersions(ctx, cluster)
	if err != nil {
		return err
	}
	last := len(versions) - 1
	from, to := versions[max(0, last-1)].Settings, versions[last].Settings
	for i, side := range []*topology.Settings{&from, &to}[:len(args)] {
		asked, err := parseSettingsVersion(args[i])
		if err != nil {
			return err
		}
		at := slices.IndexFunc(versions, func(v clusterstate.SettingsVersion) bool { return v.Settings.Version == asked })
		if at < 0 {
			return display.MissingError{What: "settings version", Name: strconv.FormatUint(asked, 10)}
		}
		*side = versions[at].Settings
	}
	return printDiff(term, from, to, to.Version)
}

// printDiff prints the difference between settings. toVersion is 0 for those of a file.
func printDiff(term *terminal.Terminal, from, to topology.Settings, toVersion uint64) error {
	changes := topology.DiffSettings(from, to)
	return term.Print(display.Object{"from", from.Version, "to", toVersion, "changes", topology.Convert(changes, settingChangeDoc)}, func(w io.Writer) {
		name := fmt.Sprintf("version %d", toVersion)
		if toVersion == 0 {
			name = "the file"
		}
		if len(changes) == 0 {
			fmt.Fprintf(w, "version %d and %s are the same\n", from.Version, name)
			return
		}
		fmt.Fprintf(w, "from version %d to %s\n\n", from.Version, name)
		writeSettingChanges(w, changes)
	})
}

// settingChangeDoc is a setting before and after a change, as people write it.
func settingChangeDoc(c topology.SettingChange) display.Object {
	return display.Object{"key", c.Name, "from", c.From, "to", c.To, "takes_effect", c.Effect}
}

func writeSettingChanges(w io.Writer, changes []topology.SettingChange) {
	tab := display.NewTable("SETTING", ">FROM", ">TO", "TAKES EFFECT")
	for _, c := range changes {
		tab.Add(c.Name, c.From, c.To, c.Effect)
	}
	tab.Write(w)
}
