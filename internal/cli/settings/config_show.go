package settings

import (
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

func ConfigShow(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use: "show", Short: "Show the cluster's settings", Example: "  kvctl config show -o json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			t, err := cluster.Topology(cmd.Context())
			if err != nil {
				return err
			}
			return term.Print(settingsDocOf(t.Settings), settingsTable(t.Settings).Write)
		},
	}
}

// settingsDocOf returns the cluster's settings as a document. The names are those in files, with _ms
// for durations. auto_scaling_group is null if there is none.
func settingsDocOf(s topology.Settings) display.Object {
	doc := display.Object{"version", s.Version}
	for _, k := range topology.SettingKeys() {
		name, value := k.Name, k.Value(s)
		if d, ok := value.(time.Duration); ok {
			name, value = name+"_ms", d.Milliseconds()
		}
		switch name {
		case "max_value_bytes":
			doc = append(doc, "max_key_bytes", topology.MaxKeyBytes)
		case topology.KeyDatabase0:
			value = (&topology.Topology{Settings: s}).Database0()
		}
		group, rest, grouped := strings.Cut(name, ".")
		last := doc[len(doc)-2:]
		switch {
		case !grouped:
			doc = append(doc, name, value)
		case last[0] != group && k.Get(s) == topology.NoGroup:
			doc = append(doc, group, nil)
		case last[0] != group:
			doc = append(doc, group, display.Object{rest, value})
		case last[1] != nil:
			last[1] = append(last[1].(display.Object), rest, value)
		}
	}
	return doc
}

func settingsTable(s topology.Settings) *display.Table {
	tab := display.NewTable("SETTING", ">VALUE", "MEANING")
	groupSaid := false
	for _, k := range topology.SettingKeys() {
		value := k.Get(s)
		switch {
		case k.Name == "max_value_bytes":
			tab.Add("max_key_bytes", "4KiB", "largest key; fixed")
		case value == topology.NoGroup && groupSaid:
			continue
		case value == topology.NoGroup:
			tab.Add(topology.SettingGroup, value, "bounds and targets for the number of data nodes; none: only people change it")
			groupSaid = true
			continue
		}
		tab.Add(k.Name, value, k.Help)
	}
	return tab
}
