package engine

import (
	"slices"
	"strings"
)

// This file says why commands that people know are missing, and what to use instead.

var arrayCommands = strings.Fields("arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop arring arscan arseek arset")

var vectorCommands = strings.Fields("vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim")

// modules has the modules that come with Redis 8, by the prefixes of their commands.
var modules = map[string]string{
	"json": "JSON", "ft": "search", "_ft": "search", "ts": "time series",
	"bf": "Bloom filters", "cf": "cuckoo filters", "cms": "count-min sketches", "topk": "top-k", "tdigest": "t-digests",
}

// Missing returns what Kvasir lacks for a command that people know, with advice, or "". It completes the sentence "Kvasir has no".
func Missing(name []byte) string {
	lower := strings.ToLower(string(name[:min(len(name), 64)]))
	prefix, _, dotted := strings.Cut(lower, ".")
	switch {
	case slices.Contains(arrayCommands, lower):
		return "arrays: use a list or a hash"
	case slices.Contains(vectorCommands, lower):
		return "vector sets: keep them in Redis"
	case dotted && modules[prefix] != "":
		return "modules, such as the one for " + modules[prefix] + ": keep their keys in Redis"
	case lower == "bgrewriteaof":
		return "append-only file to rewrite: it compacts its files by itself"
	case lower == "hotkeys":
		return "tracking of hot keys that clients start: use kvctl top"
	}
	return ""
}

// missingSubcommands has the subcommands of a command that are missing for the same reason.
var missingSubcommands = []struct{ command, subcommands, why string }{
	{"acl", "setuser deluser load save", "users have permissions for namespaces instead of ACL rules: change them with kvctl user"},
	{"acl", "list getuser dryrun", "users have permissions for namespaces instead of ACL rules: see them with kvctl user show"},
	{"acl", "log", "refusals are in the logs of the nodes, and in the audit log"},
	{"client", "pause", "clients cannot be paused: to stop writes, use kvctl namespace set NAME --read-only"},
	{"client", "import-source", "keys expire during an import, too: copy them with kvctl import"},
	{"command", "docs", "the manual describes the commands: use COMMAND INFO, or the HELP of a command with subcommands"},
	{"latency", "doctor", "Kvasir writes no such report: kvctl slow shows where the time went"},
	{"latency", "graph", "Kvasir draws no graph: use LATENCY HISTORY command, or kvctl console"},
	{"memory", "doctor", "Kvasir writes no such report: use kvctl health, or INFO memory"},
	{"module", "load loadex unload", "Kvasir has no modules: use functions for code of your own"},
	{"script", "debug", "Kvasir has no Lua debugger: debug the script on a Redis server"},
}

// MissingSubcommand returns the reply for a subcommand that Kvasir lacks on purpose, or "". It begins like the reply for an unknown one,
// by which libraries recognize an older server.
func MissingSubcommand(args [][]byte) Error {
	for _, m := range missingSubcommands {
		if is(args[0], m.command) && slices.Contains(strings.Fields(m.subcommands), subcommand(args)) {
			return Errorf("ERR unknown subcommand '%s': %s", args[1], m.why)
		}
	}
	return ""
}
