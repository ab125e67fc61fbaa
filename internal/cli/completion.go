package cli

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/capacity"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

func namespaceNames(t *topology.Topology) []string {
	return topology.Convert(t.Namespaces, func(ns topology.Namespace) string { return ns.Name })
}

func nodeNames(t *topology.Topology) []string {
	return topology.Convert(t.Nodes, func(n topology.Node) string {
		return cobra.CompletionWithDesc(n.Name, n.Role.String()+", zone "+n.Zone)
	})
}

func processNames(t *topology.Topology) []string {
	out := nodeNames(t)
	for _, o := range t.Orchestrators {
		out = append(out, cobra.CompletionWithDesc(o.Name, "orchestrator"))
	}
	return out
}

func settingNames(*cobra.Command) []string {
	return topology.Convert(topology.SettingKeys(), func(k topology.Setting) string { return cobra.CompletionWithDesc(k.Name, k.Help) })
}

// flagCompletions are the values of flags, by the type of the flag or by its name.
func flagCompletions(cluster *connect.Connection) map[string]connect.Completions {
	nodes := cluster.Completed(nodeNames)
	return map[string]connect.Completions{
		"quorum": connect.Words("one", "quorum", "all", "1", "2", "3", "40%"), "mode": connect.Words("blocking", "async", "off"), "on|off": connect.Words("on", "off"),
		"policy": connect.Words("off", "block", "degrade", "best_effort"),

		"--namespace": cluster.Completed(namespaceNames), "--context": cluster.Config.ContextNames,
		"--output": connect.Words(terminal.OutputTable, terminal.OutputJSON, terminal.OutputYAML), "--format": connect.Words("tsv", "csv", "jsonl", "parquet"),
		"--from": connect.Words("nodes", "reporting"), "--subject": connect.Words(subjects...),
		"--replica": nodes, "--replace": nodes, "--remove": nodes, "--strategy": connect.Words("copysets", "even", "weighted", "split"),
		"--workload": connect.Words("a", "b", "c", "d", "e", "f"), "--distribution": connect.Words("uniform", "zipfian", "latest"),
		"--curve": connect.Words(capacity.Names()...), "--audit": connect.Words("off", "writes", "all"),
		"--feed": connect.Words("off", "1h", "24h", "7d"), "time|start": connect.Words("start", "now", "10m", "1h"),
	}
}

// argCompletions are the values of arguments, by the command for its first argument, or by the name in the usage
// line. The shell offers nothing for other arguments, not even files.
func argCompletions(cluster *connect.Connection) map[string]connect.Completions {
	nodes, processes, namespaces := cluster.Completed(nodeNames), cluster.Completed(processNames), cluster.Completed(namespaceNames)
	return map[string]connect.Completions{
		"NODE": nodes, "OLD": nodes, "USER": cluster.Users, "ROLE": cluster.Roles, "node|client": connect.Words("node", "client"),
		"PERMISSIONS":        connect.Words("read", "write", "report", "manage", "operate", "read,write"),
		"kvctl cluster roll": processes, "kvctl config set": settingNames,
		"kvctl namespace show": namespaces, "kvctl namespace set": namespaces, "kvctl namespace drop": namespaces,
		"kvctl context use": cluster.Config.ContextNames, "kvctl context rm": cluster.Config.ContextNames,
		"kvctl dev kill": processes, "kvctl dev pause": processes, "kvctl dev resume": processes, "kvctl dev start": processes,
	}
}

// complete makes the shell offer the values of a command's flags and arguments.
func complete(cmd *cobra.Command, cluster *connect.Connection) {
	ofFlags := flagCompletions(cluster)
	register := func(flag *pflag.Flag) {
		values := ofFlags["--"+flag.Name]
		if values == nil || cmd.Name() == "watch" && flag.Name == "from" { // other commands have another --from
			values = ofFlags[flag.Value.Type()]
		}
		if values != nil && flag.NoOptDefVal == "" { // otherwise the flag takes no value
			_ = cmd.RegisterFlagCompletionFunc(flag.Name, values.Complete) // it only fails for unknown flags
		}
	}
	cmd.Flags().VisitAll(register)
	cmd.PersistentFlags().VisitAll(register)

	usage := strings.Fields(cmd.Use)[1:]
	if cmd.HasSubCommands() || slices.ContainsFunc(usage, takesFile) {
		return
	}
	ofArgs := argCompletions(cluster)
	cmd.ValidArgsFunction = func(cmd *cobra.Command, given []string, typed string) ([]string, cobra.ShellCompDirective) {
		i := len(given)
		if n := len(usage); n > 0 && strings.HasSuffix(usage[n-1], "...") {
			i = min(i, n-1)
		}
		var values connect.Completions
		if i == 0 {
			values = ofArgs[cmd.CommandPath()]
		}
		if values == nil && i < len(usage) {
			values = ofArgs[strings.Trim(usage[i], "[].")]
		}
		if values == nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return values.Complete(cmd, given, typed)
	}
}

// takesFile reports whether an argument of a usage line is a file.
func takesFile(arg string) bool {
	return strings.Contains(arg, "FILE") || strings.Contains(arg, "PLAN")
}
