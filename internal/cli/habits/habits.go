// Package habits helps people who type what another tool would understand. It is only used if no command of kvctl
// matches, and by commands whose arguments could be meant for another one.
package habits

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// Habit is the purpose of a command of another tool, and the command of kvctl that does the same.
type Habit struct{ Purpose, Instead string }

// typedArgs in a command of kvctl stands for the arguments that were typed.
const typedArgs = " ARGS"

// habits are commands of etcdctl, redis-cli, kubectl and other tools that have another name in kvctl, or that
// kvctl does not have. A word that means exactly the same as a command of kvctl is an alias of that command
// instead.
var Known = func() map[string]Habit {
	out := map[string]Habit{}
	for _, h := range []struct {
		purpose, instead string
		typed            []string
	}{
		{"to list keys", "scan --keys-only ARGS", []string{"keys", "ls", "list", "find"}},
		{"to list records", "scan ARGS", []string{"range"}},
		{"to read a value", "get ARGS", []string{"cat", "read", "kv get", "mget"}},
		{"to change a value", "put KEY VALUE", []string{"edit"}},
		{"to find out by the exit code (0 or 3) whether a key exists", "get ARGS", []string{"exists"}},
		{"to store a value", "put ARGS", []string{"write", "kv put"}},
		{"to delete a key", "del ARGS", []string{"kv delete"}},
		{"to change when a value expires", "ttl ARGS", []string{"expire", "touch"}},
		{"to change when a value expires", "ttl KEY 500ms", []string{"pexpire"}},
		{"to store a value that expires", "put KEY VALUE --ttl 60s", []string{"setex", "lease"}},
		{"to keep a value that would expire", "ttl KEY never", []string{"persist"}},
		{"to store many values", "import FILE", []string{"mset", "load"}},
		{"to write records to a file", "export", []string{"dump", "save"}},
		{"to restore a backup", "restore TARGET", []string{"snapshot restore"}},
		{"to make a backup", "backup create TARGET", []string{"snapshot save"}},
		{"to select, count and sum records", "report aggregate", []string{"sql", "query", "select"}},
		{"kvctl has no prompt of its own; to complete its commands in your shell", "completion bash", []string{"shell", "repl"}},
		{"to count the records of a namespace that has copies for reports", "report count", []string{"count", "dbsize"}},

		{"to see the changes of keys as they happen", "watch ARGS", []string{"subscribe", "tail", "changes", "feed"}},
		{"to see who watches which keys", "watch ls", []string{"watches"}},
		{"to change several keys atomically", "transaction FILE", []string{"txn", "multi", "exec"}},
		{"to store a value only if there is none", "put KEY VALUE --if-absent", []string{"setnx"}},
		{"to add to a number", "incr KEY NUMBER", []string{"incrby", "decr", "decrby"}},
		{"Kvasir has no hashes, lists and sets; to store a whole value", "put KEY VALUE",
			[]string{"hset", "hget", "lpush", "rpush", "sadd", "zadd"}},

		{"to delete all records of a namespace", "del --all", []string{"flushdb", "flushall", "truncate"}},

		{"to see the state of the cluster", "cluster status",
			[]string{"status", "info", "cluster-info", "cluster info", "cluster show", "endpoint status"}},
		{"to find out whether every key can be read and written", "health",
			[]string{"ping", "check", "endpoint", "cluster health", "doctor", "alarm", "alarm list"}},
		{"the nodes tidy up by themselves; to see how much they hold", "node status", []string{"compact", "compaction", "defrag", "vacuum"}},
		{"to watch the load and the hot keys", "top", []string{"monitor", "stats"}},
		{"to see the cluster in a web browser", "console", []string{"ui", "dashboard"}},
		{"to list the nodes", "node ls", []string{"nodes", "members", "member", "cluster nodes"}},
		{"to see the state of a node", "node status ARGS", []string{"node describe", "node show", "node get", "describe node"}},
		{"to give slots to a node", "ring apply --add ARGS", []string{"node add"}},
		{"to move the data of a node to other nodes", "node drain ARGS", []string{"drain"}},
		{"to remove a node from the cluster", "node decommission ARGS", []string{"decommission", "node rm", "node remove", "node delete"}},
		{"to see how to distribute the data more evenly", "ring plan", []string{"rebalance"}},
		{"to restart all processes, one after the other", "cluster roll", []string{"restart", "upgrade"}},
		{"to see the changes of the ring", "operation ls", []string{"operations"}},
		{"to see what happened in the cluster, and why", "events", []string{"log", "logs", "history"}},
		{"to see which nodes hold a key", "ring describe KEY", []string{"describe", "locate"}},

		{"to see who you are to the cluster", "user whoami", []string{"whoami", "login", "auth status"}},
		{"to have the cluster check who may do what", "config set access on", []string{"auth", "auth enable"}},
		{"to see who may do what", "user ls", []string{"users", "acl", "acl list"}},
		{"to give a user a role", "user role give ARGS", []string{"user grant-role"}},
		{"to set a password", "user password ARGS", []string{"user passwd", "passwd"}},

		{"to list the namespaces", "namespace ls", []string{"namespaces"}},
		{"to create a namespace", "namespace create ARGS", []string{"create"}},
		{"to see the cluster's settings", "config show", []string{"settings", "config get", "config ls", "config list", "config view"}},
		{"to list the clusters that kvctl knows", "context ls", []string{"contexts", "config get-contexts"}},
		{"to choose the cluster that kvctl talks to", "context use ARGS", []string{"use", "config use-context"}},
		{"to start a cluster on this machine", "dev", []string{"start", "up", "run", "demo", "quickstart", "dev up"}},
		{"to stop the cluster on this machine", "dev stop", []string{"stop", "down", "dev down"}},
		{"each process has a log in the directory of the cluster; to see that", "dev status", []string{"dev logs", "dev log"}},
		{"`kvctl namespace set NAME --n 5` changes the number of replicas; to add a node", "ring apply --add 1", []string{"scale"}},
	} {
		for _, typed := range h.typed {
			out[typed] = Habit{h.purpose, h.instead}
		}
	}
	return out
}()

// UnknownCommand is the error of a word that is not a command below cmd. rest are the arguments after it.
func UnknownCommand(cmd *cobra.Command, word string, rest []string) error {
	_, group, _ := strings.Cut(cmd.CommandPath()+" ", " ")
	typed := cmd.CommandPath() + " " + word
	if lower := strings.ToLower(word); lower != word { // redis-cli accepts SET and GET
		word = lower
		if slices.ContainsFunc(cmd.Commands(), func(c *cobra.Command) bool { return c.Name() == word || c.HasAlias(word) }) {
			return terminal.Usagef("there is no command %s: write it in lower case, `%s %s`", parse.Quote(typed), cmd.CommandPath(), word)
		}
	}
	h, known := Known[group+word]
	if len(rest) > 0 {
		if longer, ok := Known[group+word+" "+rest[0]]; ok {
			h, known, typed, rest = longer, true, typed+" "+rest[0], rest[1:]
		} else if kind, command := VerbFirst(cmd, word, rest[0], rest[1:]); kind != "" && !cmd.HasParent() {
			return terminal.Usagef("there is no command %s: type `%s`", parse.Quote(typed+" "+rest[0]), command)
		}
	}
	if known {
		return terminal.Usagef("there is no command %s: %s, type `%s`", parse.Quote(typed), h.Purpose, h.Command(rest))
	}
	// Nobody should delete something by a guess.
	like := slices.DeleteFunc(cmd.SuggestionsFor(word), func(name string) bool { return name == "del" })
	if len(like) > 0 {
		return terminal.Usagef("there is no command %s: did you mean %s?", parse.Quote(typed), display.Alternatives(like))
	}
	return terminal.Usagef("there is no command %s: see `%s --help`", parse.Quote(typed), cmd.CommandPath())
}

// flagHabits are flags of etcdctl that have another name in kvctl, or belong to another command.
var flagHabits = map[string]string{
	"get --prefix":    "to list records, type `kvctl scan PREFIX`",
	"get --from-key":  "to list records, type `kvctl scan`",
	"get --keys-only": "to list keys, type `kvctl scan --keys-only`",
	"put --lease":     "to store a value that expires, use --ttl 60s",
	"put --ex":        "to store a value that expires, use --ttl 60s",
	"put --px":        "to store a value that expires, use --ttl 500ms",
	"put --expire":    "to store a value that expires, use --ttl 60s",
	"scan --count":    "to count records, type `kvctl report count`",
	"scan -l":         "to limit the number of records, use --limit 3",
	"watch --rev":     "to begin in the past, use --from 10m; to continue where the last run ended, use --save FILE",
	"--json":          "to choose the format of the output, use -o json",
	"--yaml":          "to choose the format of the output, use -o yaml",
	"--verbose":       "to see what the replicas did, use --trace with put and get",
	"--debug":         "to see what the replicas did, use --trace with put and get",
	"--host":          "to choose the cluster, use --endpoints HOST:PORT, or kvctl context use",
	"--server":        "to choose the cluster, use --endpoints HOST:PORT, or kvctl context use",
	"--port":          "to choose the cluster, use --endpoints HOST:PORT, or kvctl context use",
	"-h":              "to choose the cluster, use --endpoints HOST:PORT, or kvctl context use",
	"-p":              "to choose the cluster, use --endpoints HOST:PORT, or kvctl context use",
	"--write-out":     "to choose the format of the output, use -o json",
	"-w":              "to choose the format of the output, use -o json",
}

// UnknownFlag adds the flag that was probably meant to the error of an unknown flag.
func UnknownFlag(cmd *cobra.Command, err error, unknown *pflag.NotExistError) error {
	flag := "--" + unknown.GetSpecifiedName()
	if unknown.GetSpecifiedShortnames() != "" {
		flag = "-" + unknown.GetSpecifiedName()
	}
	if hint := cmp.Or(flagHabits[cmd.Name()+" "+flag], flagHabits[flag]); hint != "" {
		return fmt.Errorf("%w: %s", err, hint)
	}
	if unknown.GetSpecifiedShortnames() != "" {
		return err
	}
	var names []string
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if len(f.Name) > 2 && !f.Hidden {
			names = append(names, f.Name)
		}
	})
	if like := parse.Nearest(unknown.GetSpecifiedName(), names); like != "" {
		return fmt.Errorf("%w: did you mean --%s?", err, like)
	}
	return err
}

// HelpCommand makes kvctl help accept the words of any command, and refuse others.
func HelpCommand(root *cobra.Command) {
	for _, cmd := range root.Commands() {
		if cmd.Name() != "help" {
			continue
		}
		cmd.Use, cmd.Args, cmd.Run = "help [COMMAND]...", cobra.ArbitraryArgs, nil
		cmd.RunE = func(_ *cobra.Command, args []string) error {
			about, rest, err := root.Find(args)
			if err != nil {
				return err
			}
			if len(rest) > 0 && about.HasSubCommands() {
				return UnknownCommand(about, rest[0], rest[1:])
			}
			about.InitDefaultHelpFlag()
			return about.Help()
		}
	}
}

// Command returns the command to type instead, with the arguments that were typed.
func (h Habit) Command(args []string) string {
	command, takesArgs := strings.CutSuffix("kvctl "+h.Instead, typedArgs)
	if !takesArgs || slices.ContainsFunc(args, func(s string) bool { return !parse.Legible(s) }) {
		return command
	}
	for i, arg := range args {
		if strings.HasPrefix(h.Instead, "scan") {
			arg = strings.TrimSuffix(arg, "*") // kvctl keys 'user:*'
		}
		if _, err := strconv.ParseUint(arg, 10, 64); err == nil && i > 0 && strings.HasPrefix(h.Instead, "ttl") {
			arg += "s" // kvctl expire session 60
		}
		if arg != "" {
			command += " " + parse.ShellWord(arg)
		}
	}
	return command
}

// otherNames are further names of commands, wherever a command has the first name.
var otherNames = map[string][]string{
	"ls": {"list"}, "rm": {"remove", "delete"}, "drop": {"rm", "remove", "delete"}, "show": {"get", "describe"},
	"create": {"add", "new"}, "add": {"create", "new"}, "namespace": {"ns"},
}

// Alias gives the commands below cmd their other names, as far as these are free.
func Alias(cmd *cobra.Command) {
	taken := func(name string) bool {
		return slices.ContainsFunc(cmd.Commands(), func(c *cobra.Command) bool { return c.Name() == name || c.HasAlias(name) })
	}
	for _, sub := range cmd.Commands() {
		for _, name := range otherNames[sub.Name()] {
			if _, known := Known[cmd.Name()+" "+name]; !known && !taken(name) {
				sub.Aliases = append(sub.Aliases, name)
			}
		}
	}
}

// Help is the action of a command that only has others below it.
func Help(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return cmd.Help()
	}
	return UnknownCommand(cmd, args[0], args[1:])
}
