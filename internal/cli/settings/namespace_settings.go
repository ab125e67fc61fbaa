package settings

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// addSettingFlags adds a flag for each setting of a namespace, apart from those that change in one way. The flags write to set.
func addSettingFlags(cmd *cobra.Command, set *topology.NamespaceSettings, except topology.SettingChangeKind) {
	for _, k := range topology.NamespaceSettingRows() {
		if k.Change == except {
			continue
		}
		flag := cmd.Flags().VarPF(settingFlag{k, set}, k.Name, "", k.Help)
		if k.Takes == "bool" {
			flag.NoOptDefVal = "true"
		}
	}
}

// showDefaults adds to the help of each setting's flag what a new namespace gets without that flag.
func showDefaults(cmd *cobra.Command) {
	for _, k := range topology.NamespaceSettingRows() {
		flag := cmd.Flags().Lookup(k.Name)
		if flag != nil && k.Takes != "bool" {
			flag.Usage += " (default: " + k.Default + ")"
		}
	}
}

// settingFlag is the value of the flag for a setting. A flag that is not given leaves the setting out of the request.
type settingFlag struct {
	setting topology.NamespaceSetting
	target  *topology.NamespaceSettings
}

// String returns the default of a switch, which the help shows if it is true.
func (f settingFlag) String() string {
	if f.setting.Takes == "bool" {
		return f.setting.Default
	}
	return ""
}

func (f settingFlag) Type() string          { return f.setting.Takes }
func (f settingFlag) Set(text string) error { return f.setting.Read(text, f.target) }

// flagNames returns the flags of some settings, with their dashes.
func flagNames(settings []topology.NamespaceSetting) []string {
	return topology.Convert(settings, func(k topology.NamespaceSetting) string { return "--" + k.Name })
}

// printChanged prints a namespace after a change, and the operation that the change started, if any. Warnings
// go to stderr.
func printChanged(term *terminal.Terminal, done string, pb *topologyv1.Namespace, epoch uint64, warnings []string, op *topologyv1.Operation) error {
	ns, err := topology.NamespaceFromProto(pb)
	if err != nil {
		return err
	}
	for _, w := range warnings {
		term.Warn("namespace %s: %s", ns.Name, w)
	}
	doc := append(view.NamespaceDoc(&ns), "epoch", epoch, "warnings", warnings, "operation,omitempty", op.GetId())
	return term.Print(doc, func(w io.Writer) {
		fmt.Fprintf(w, "%s namespace %s in epoch %s\n\n", done, ns.Name, topology.EpochString(epoch))
		display.Fields(w, view.NamespaceFields(&ns, "")...)
		if op == nil {
			return
		}
		what := fmt.Sprintf("N from %d to %d", op.GetFromN(), op.GetTargetN())
		if op.GetKind() == clusterstate.KindQuorums {
			what = fmt.Sprintf("W and R from %s and %s to %s and %s",
				op.GetFromWriteQuorum(), op.GetFromReadQuorum(), op.GetTargetWriteQuorum(), op.GetTargetReadQuorum())
		}
		fmt.Fprintf(w, "\noperation %d changes %s; follow it with: kvctl operation show %d --wait\n", op.GetId(), what, op.GetId())
	})
}
