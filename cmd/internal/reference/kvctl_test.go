package reference

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"text/template"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/kvasirdb/kvasir/internal/cli"
)

func kvctlFunctions(*testing.T) template.FuncMap {
	return template.FuncMap{
		"root": cli.Commands, "below": commandsBelow, "flags": flagRows, "ownFlags": ownFlags, "plain": plain,
		"anchor": func(cmd *cobra.Command) string { return strings.ReplaceAll(cmd.CommandPath(), " ", "-") },
		"join":   strings.Join,
		"unindent": func(example string) string {
			return strings.TrimPrefix(strings.ReplaceAll(example, "\n  ", "\n"), "  ")
		},
		"trim": strings.TrimSpace,
	}
}

// commandsBelow returns the visible commands of a group, each followed by its subcommands.
func commandsBelow(parent *cobra.Command, group string) (all []*cobra.Command) {
	for _, cmd := range parent.Commands() {
		if cmd.GroupID == group && !cmd.Hidden {
			all = append(all, withSubcommands(cmd)...)
		}
	}
	return all
}

func withSubcommands(cmd *cobra.Command) []*cobra.Command {
	all := []*cobra.Command{cmd}
	for _, sub := range cmd.Commands() {
		if !sub.Hidden {
			all = append(all, withSubcommands(sub)...)
		}
	}
	return all
}

// ownFlags returns the flags of a command without those of kvctl itself, which the page lists once.
func ownFlags(cmd *cobra.Command) *pflag.FlagSet {
	own := pflag.NewFlagSet(cmd.Name(), pflag.ContinueOnError)
	own.AddFlagSet(cmd.LocalFlags())
	cmd.InheritedFlags().VisitAll(func(f *pflag.Flag) {
		if cmd.Root().PersistentFlags().Lookup(f.Name) != f {
			own.AddFlag(f)
		}
	})
	return own
}

func flagRows(flags *pflag.FlagSet) string {
	var rows []string
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Hidden {
			return
		}
		takes, usage := pflag.UnquoteUsage(f)
		name := strings.TrimSpace("--" + f.Name + " " + takes)
		if f.Shorthand != "" {
			name = fmt.Sprintf("-%s, %s", f.Shorthand, name)
		}
		initial := f.DefValue
		if slices.Contains([]string{"false", "0", "0s", "[]"}, initial) {
			initial = ""
		}
		rows = append(rows, row(code(name), code(initial), plain(usage)))
	})
	return lines(rows)
}
