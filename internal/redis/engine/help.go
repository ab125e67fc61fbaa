package engine

import "strings"

// helpTexts has the reply to HELP of each command with subcommands. A line has the syntax, a colon, and what the subcommand does.
var helpTexts = map[string]string{
	"acl": `
CAT [<category>]: List the categories of commands, or the commands of one.
GENPASS [<bits>]: Return a random password, of 256 bits by default.
USERS: List the users of the cluster. Needs the permission operate.
WHOAMI: Return the user of this connection.`,
	"client": `
CACHING (YES|NO): Track, or do not track, the keys of the next command.
CAPA <capability> [<capability> ...]: Say what this client can do. Kvasir never redirects a client.
GETNAME: Return the name of this connection.
GETREDIR: Return the ID of the connection that gets the invalidations.
ID: Return the ID of this connection, which is unique in the cluster.
INFO: Describe this connection.
KILL (<ip:port>|<filter> <value> [<filter> <value> ...]): Disconnect clients at all nodes. The filters are those of LIST.
LIST [<filter> <value> ...]: Describe clients at all nodes. Filter by MAXAGE, IDLE, SKIPME, or by ID, TYPE, USER, ADDR, LADDR, IP, NAME, FLAGS, LIB-NAME, LIB-VER, DB or CAPA, each also with NOT- in front.
NO-EVICT (ON|OFF): Accepted, and has no effect.
NO-TOUCH (ON|OFF): Accepted. Reads never affect eviction.
REPLY (ON|OFF|SKIP): Send all replies, none, or all but the next one.
SETINFO (LIB-NAME|LIB-VER) <value>: Say which library this client uses.
SETNAME <name>: Name this connection.
TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> ...] [OPTIN] [OPTOUT] [NOLOOP]: Get invalidations for a cache in the client.
TRACKINGINFO: Describe the tracking of this connection.
UNBLOCK <id> [TIMEOUT|ERROR]: End the wait of a client for keys, at any node.
UNPAUSE: Accepted. Clients are never paused.`,
	"command": `
COUNT: Return the number of commands.
GETKEYS <command> [<arg> ...]: Return the keys in a command.
GETKEYSANDFLAGS <command> [<arg> ...]: Return the keys in a command, with what the command may do to them.
INFO [<name> ...]: Describe some commands, or all.
LIST [FILTERBY (MODULE <name>|ACLCAT <category>|PATTERN <pattern>)]: List the names of commands.`,
	"commandlog": `
GET <count> SLOW: Like SLOWLOG GET.
LEN SLOW: Like SLOWLOG LEN.
RESET SLOW: Like SLOWLOG RESET.`,
	"config": `
GET <pattern> [<pattern> ...]: Return the settings of Redis that have a meaning here.
RESETSTAT: Reset the counts of commands, hits and misses at this node. Needs the permission operate.
REWRITE: Accepted. Settings are always stored durably.
SET <name> <value> [<name> <value> ...]: Succeed if the settings have these values already. Change settings with kvctl config set.`,
	"debug": `
SLEEP <seconds>: Reply late, after at most a minute. Other clients do not wait.`,
	"function": `
DELETE <library>: Remove a library.
DUMP: Return all libraries, as a payload for RESTORE.
FLUSH [ASYNC|SYNC]: Remove all libraries of the namespace.
KILL: Abort the functions of the namespace that run for long, at all nodes. They write nothing.
LIST [LIBRARYNAME <pattern>] [WITHCODE]: Describe the libraries and their functions.
LOAD [REPLACE] <code>: Store a library in the namespace, and return its name.
RESTORE <payload> [APPEND|REPLACE|FLUSH]: Add the libraries of a DUMP. REPLACE replaces those with the same names, and FLUSH all.
STATS: Count the libraries and functions, and describe a function that is running.`,
	"latency": `
HISTOGRAM [<command> ...]: Return how long commands have taken at this node.
HISTORY <event>: Return the slowest request of each second in the slow log. The only event is command.
LATEST: Return the latest and the slowest request in the slow log.
RESET [<event> ...]: Like SLOWLOG RESET.`,
	"memory": `
MALLOC-STATS: Say that the allocator has no such report.
PURGE: Accepted. A node returns unused memory by itself.
STATS: Return the memory of this node.
USAGE <key> [SAMPLES <count>]: Estimate the bytes of a key on one replica.`,
	"module": `
LIST: Return an empty list. Kvasir has no modules.`,
	"object": `
ENCODING <key>: Return how the value is stored, which is raw, inline or btree.
FREQ <key>: Fail. Kvasir does not track how often a key is used.
IDLETIME <key>: Fail. Kvasir does not track when a key is used.
REFCOUNT <key>: Return 1. Values are never shared.`,
	"pubsub": `
CHANNELS [<pattern>]: List the channels of the namespace that have subscribers, at any node.
NUMPAT: Count the patterns that have subscribers.
NUMSUB [<channel> ...]: Count the subscribers of channels.
SHARDCHANNELS [<pattern>]: Like CHANNELS, for shard channels.
SHARDNUMSUB [<channel> ...]: Like NUMSUB, for shard channels.`,
	"script": `
EXISTS <sha1> [<sha1> ...]: Report for each script whether a node has it.
FLUSH [ASYNC|SYNC]: Remove the scripts of all nodes.
KILL: Abort the scripts of the namespace that run for long, at all nodes. They write nothing.
LOAD <script>: Keep a script at all nodes, and return its hash.
SHOW <sha1>: Return the text of a script.`,
	"slowlog": `
GET [<count>]: Return the latest slow requests of the namespace at this node, 10 by default, or all for -1.
LEN: Count these requests.
RESET: Forget these requests. Needs the permission manage.`,
	"xgroup": `
CREATE <key> <group> (<id>|$) [MKSTREAM] [ENTRIESREAD <count>]: Create a consumer group that reads the entries after an ID.
CREATECONSUMER <key> <group> <consumer>: Add a consumer to a group.
DELCONSUMER <key> <group> <consumer>: Remove a consumer and its pending entries.
DESTROY <key> <group>: Remove a group.
SETID <key> <group> (<id>|$) [ENTRIESREAD <count>]: Set the ID after which a group reads.`,
	"xinfo": `
CONSUMERS <key> <group>: Describe the consumers of a group.
GROUPS <key>: Describe the consumer groups of a stream.
STREAM <key> [FULL [COUNT <count>]]: Describe a stream.`,
}

// addHelp gives the commands in helpTexts the subcommand HELP.
func addHelp() {
	for name := range helpTexts {
		cmd := table[name]
		cmd.hasHelp = true
		if cmd.subcommands != nil {
			cmd.subcommands["help"] = 2
		}
		run := cmd.run
		cmd.run = func(c *call) any {
			if cmd.AsksForHelp(c.args) {
				return cmd.Help()
			}
			return run(c)
		}
	}
}

// AsksForHelp reports whether the arguments are the subcommand HELP.
func (cmd *Command) AsksForHelp(args [][]byte) bool {
	return cmd.hasHelp && len(args) == 2 && is(args[1], "help")
}

// Help returns the reply to the subcommand HELP, in the layout of Redis.
func (cmd *Command) Help() []any {
	lines := []any{Status(strings.ToUpper(cmd.Name) + " <subcommand> [<arg> [value] [opt] ...]. Subcommands are:")}
	for line := range strings.SplitSeq(strings.TrimSpace(helpTexts[cmd.Name])+"\nHELP: Print this help.", "\n") {
		syntax, effect, _ := strings.Cut(line, ": ")
		lines = append(lines, Status(syntax), Status("    "+effect))
	}
	return lines
}
