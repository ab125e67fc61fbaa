package settings

import (
	"cmp"
	"context"
	"fmt"
	"io"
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

// How a process follows the cluster's settings.
const (
	followsSettings = "follows"
	lagsSettings    = "lags"
	differsSettings = "differs"
	unknownSettings = "unknown"
)

// settingsState says how a node follows a version of the settings. A node uses them once it has applied
// their epoch and reports their hash.
func settingsState(n *view.Node, v clusterstate.SettingsVersion) string {
	switch {
	case n.Status.GetSettingsHash() == 0:
		return unknownSettings // it never answered
	case n.Status.GetEpoch() < v.Epoch:
		return lagsSettings
	case n.Status.GetSettingsHash() != v.Settings.Hash():
		return differsSettings
	}
	return followsSettings
}

// settingsReason says why a node does not use a version of the settings, or "".
func settingsReason(n *view.Node, state string) string {
	if why := n.Down(); why != "" {
		return why
	}
	switch state {
	case unknownSettings:
		return "it does not report its settings"
	case lagsSettings:
		return "it has applied epoch " + topology.EpochString(n.Status.GetEpoch())
	case differsSettings:
		return "it uses other settings: the orchestrators will correct them"
	}
	return ""
}

func ConfigStatus(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "Show which settings each process uses",
		Long: `Shows which version of the cluster's settings each process uses, and its state:

  follows  it uses the current version
  lags     it has not applied the current version yet
  differs  it uses other settings, and the orchestrators will correct them
  unknown  it does not report its settings

PROCESS is a hash of the configuration of a node's own process. Nodes with the same configuration
have the same hash.`,
		Example: "  kvctl config status",
		RunE:    func(cmd *cobra.Command, _ []string) error { return showSettingsStatus(cmd.Context(), term, cluster) },
	}
}

// showSettingsStatus says which process uses which settings.
func showSettingsStatus(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection) error {
	v, err := connect.Fetch(ctx, cluster)
	if err != nil {
		return err
	}
	versions := []clusterstate.SettingsVersion{{Settings: v.Topology.Settings}}
	if v.Controlled {
		if versions, err = settingsVersions(ctx, cluster); err != nil {
			return err
		}
	}
	nodes := v.All()
	if err := connect.AskNodes(ctx, cluster, nodes); err != nil { // what the orchestrators know may be old
		return err
	}
	current, usual := versions[len(versions)-1], usualProcess(nodes)
	hash, tab := hashText(current.Settings.Hash()), display.NewTable("NAME", ">VERSION", "HASH", "STATE", "PROCESS", "NOTE")
	doc := display.Object{
		"version", current.Settings.Version, "epoch", current.Epoch, "hash", hash,
		"nodes", topology.Convert(nodes, func(n *view.Node) display.Object { return describeNodeSettings(n, versions, usual, tab) }),
		"orchestrators", topology.Convert(v.Orchestrators, func(o *adminv1.ObservedOrchestrator) display.Object {
			return describeOrchestratorSettings(o, versions, tab)
		}),
	}
	return term.Print(doc, func(w io.Writer) {
		fmt.Fprintf(w, "the settings are at version %d, hash %s\n\n", current.Settings.Version, hash)
		tab.Write(w)
	})
}

// describeNodeSettings returns which settings a node uses as a document, and adds it to a table.
func describeNodeSettings(n *view.Node, versions []clusterstate.SettingsVersion, usual uint64, tab *display.Table) display.Object {
	version := uint64(0) // if no stored version has the hash
	for _, v := range versions {
		if v.Settings.Hash() == n.Status.GetSettingsHash() {
			version = v.Settings.Version
		}
	}
	state, hash := settingsState(n, versions[len(versions)-1]), hashText(n.Status.GetSettingsHash())
	process := n.Status.GetProcessSettingsHash() // the same for processes with the same configuration
	reason, differs := settingsReason(n, state), process != 0 && process != usual
	var notes []string
	if reason != "" {
		notes = append(notes, reason)
	}
	if differs {
		notes = append(notes, "its process is configured in another way than most")
	}
	tab.Add(n.Name, versionText(version), cmp.Or(hash, "-"), state, cmp.Or(hashText(process), "-"), strings.Join(notes, "; "))
	return display.Object{
		"name", n.Name, "incarnation", n.Incarnation, "state", state, "reason", reason, "version", version, "epoch", n.Status.GetEpoch(),
		"hash", hash, "process_settings_hash", hashText(process), "process_settings_differ", differs,
	}
}

// describeOrchestratorSettings is describeNodeSettings for an orchestrator.
func describeOrchestratorSettings(o *adminv1.ObservedOrchestrator, versions []clusterstate.SettingsVersion, tab *display.Table) display.Object {
	state, epoch, version, hash := unknownSettings, o.GetStatus().GetEpoch(), uint64(0), ""
	if o.GetReachable() {
		for _, v := range versions { // the last one that it has applied
			if v.Epoch <= epoch {
				version, hash = v.Settings.Version, hashText(v.Settings.Hash())
			}
		}
		state = lagsSettings
		if version == versions[len(versions)-1].Settings.Version {
			state = followsSettings
		}
	}
	tab.Add(o.GetName(), versionText(version), cmp.Or(hash, "-"), state, "-", "")
	return display.Object{"name", o.GetName(), "state", state, "version", version, "epoch", epoch, "hash", hash}
}

// usualProcess returns the hash of the process configuration that most nodes have, in a tie that of the first
// node.
func usualProcess(nodes []*view.Node) (usual uint64) {
	count := map[uint64]int{}
	for _, n := range nodes {
		if h := n.Status.GetProcessSettingsHash(); h != 0 {
			count[h]++
		}
	}
	for _, n := range nodes {
		if h := n.Status.GetProcessSettingsHash(); count[h] > count[usual] {
			usual = h
		}
	}
	return usual
}

// hashText writes a hash as 16 hexadecimal digits; "" is one that is not known.
func hashText(h uint64) string {
	if h == 0 {
		return ""
	}
	return fmt.Sprintf("%016x", h)
}

func versionText(version uint64) string {
	if version == 0 {
		return "-"
	}
	return fmt.Sprint(version)
}
