package habits

import (
	"cmp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// otherKinds are words of other systems for what a group of commands is about.
var otherKinds = map[string]string{
	"table": "namespace", "keyspace": "namespace", "bucket": "namespace", "database": "namespace",
	"member": "node", "instance": "node", "server": "node",
}

// VerbFirst finds the command for words such as "delete namespace orders": kubectl and SQL begin with the verb, and
// kvctl with the kind of thing. kind is the name of the group of commands; it is empty if there is no such command.
func VerbFirst(root *cobra.Command, verb, word string, names []string) (kind, command string) {
	word = cmp.Or(otherKinds[strings.TrimSuffix(word, "s")], word)
	for _, group := range root.Commands() {
		name := group.Name()
		if !group.HasSubCommands() || word != name && word != name+"s" && !group.HasAlias(word) {
			continue
		}
		if h, known := Known[name+" "+verb]; known {
			return name, h.Command(names)
		}
		for _, sub := range group.Commands() {
			if sub.Name() == verb || sub.HasAlias(verb) {
				return name, Habit{Instead: name + " " + sub.Name() + typedArgs}.Command(names)
			}
		}
	}
	return "", ""
}

// CheckKeys returns an error if the arguments of del are no keys, but a thing to remove, as in "delete namespace
// orders". On a terminal it asks. Scripts delete keys with such names, and nobody can be asked there: the arguments
// are only refused if the cluster has a thing of that name, and otherwise deleted with a warning. After -- they are always keys.
func CheckKeys(cmd *cobra.Command, term *terminal.Terminal, cluster *connect.Connection, args []string) error {
	if len(args) < 2 || cmd.ArgsLenAtDash() >= 0 {
		return nil
	}
	kind, command := VerbFirst(cmd.Root(), "delete", args[0], args[1:])
	if kind == "" {
		return nil
	}
	if term.CanAsk() {
		term.Sayf("kvctl %s deletes keys. To remove a %s, type `%s`.", cmd.CalledAs(), kind, command)
		return term.Confirm("Do you want to delete the keys " + quotedList(args) + "? (-- before the keys skips this question.)")
	}
	for _, name := range args[1:] {
		// While the orchestrators have no leader, nobody knows the users. Scripts must still be able to delete keys.
		if found, err := cluster.Has(cmd.Context(), kind, name); err == nil && found {
			return terminal.Usagef("nothing was deleted, because %s can be keys or the %s %s: "+
				"to remove the %s, type `%s`; to delete the keys, put -- before them", quotedList(args), kind, parse.Quote(name), kind, command)
		}
	}
	term.Warn("%s are taken for keys, and deleted: to remove a %s instead, type `%s`", quotedList(args), kind, command)
	return nil
}

// CheckSetting asks before "set config replace_after=5m" stores a record, as the words can also mean a setting. Scripts
// may store such a text, so it is only done on a terminal.
func CheckSetting(cmd *cobra.Command, term *terminal.Terminal, args []string) error {
	if len(args) < 2 || cmd.ArgsLenAtDash() >= 0 || !term.CanAsk() || args[0] != "config" && args[0] != "settings" {
		return nil
	}
	name, _, assigned := strings.Cut(args[1], "=")
	if !assigned || !slices.ContainsFunc(topology.SettingKeys(), func(k topology.Setting) bool { return k.Name == name }) {
		return nil
	}
	term.Sayf("kvctl %s stores records. To change the setting, type `kvctl config set %s`.", cmd.CalledAs(), parse.ShellWord(args[1]))
	return term.Confirm("Do you want to store " + parse.Quote(args[1]) + " under the key " + parse.Quote(args[0]) +
		"? (-- before the key skips this question.)")
}

func quotedList(words []string) string {
	return strings.Join(topology.Convert(words, parse.Quote), ", ")
}
