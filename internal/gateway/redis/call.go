package redis

import (
	"bytes"
	"fmt"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/cluster"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// call is a command that is being served. The calls of a batch read their connection, and change only themselves, unless they
// are alone.
type call struct {
	*conn
	// def is the command's row in the table, or nil.
	def  *engine.Command
	args [][]byte
	// reply is encoded. large is its size if it was counted, and has to be ended: see counted.
	reply []byte
	large int
	// late is set if there was no room for the reply, so that the command has to run again. dropped is the size of that reply.
	late    bool
	dropped int
	// reserved is set if the memory for the reply was taken before the command ran.
	reserved bool
	wrote    []written
	// writtenAt is the timestamp of what its program has written, or 0 if that is not known.
	writtenAt hlc.Timestamp
	// hasTransaction is set if it runs a pipeline with a MULTI.
	hasTransaction bool
	// script is the hash of the script that the command runs.
	script string
	// aborted is set if the command was ended at a limit.
	aborted bool
	// ahead is what prefetch has found.
	ahead *readResult
	// slots, unless it is nil, has the hash slots of the keys that its scans yield.
	slots *cluster.Slots
}

// sessionCommands returns the functions of the commands with the trait engine.Connection. If only a subcommand has that, its name counts.
func sessionCommands() map[string]func(*call) any {
	return map[string]func(*call) any{
		"auth": auth, "hello": hello, "quit": quit, "reset": reset, "select": selectNamespace,
		"multi": multi, "exec": exec, "discard": discard, "watch": watchKeys, "unwatch": unwatch,
		"subscribe": subscribe, "psubscribe": subscribe, "ssubscribe": subscribe, "sunsubscribe": unsubscribe, "unsubscribe": unsubscribe, "punsubscribe": unsubscribe, "pubsub": pubsubCommand,
		"wait": wait, "waitaof": waitAOF, "script": scriptCommand,
		"client": clientCommand, "command": describe, "info": info, "config": config, "debug": debug, "sentinel": sentinelCommand, "role": role,
		"slowlog": slowlogCommand, "commandlog": commandlog, "latency": latency, "monitor": monitorCommand, "acl": acl,
		"cluster": clusterCommand, "asking": acknowledge, "readonly": acknowledge, "readwrite": acknowledge,
		"function|kill": killScripts,
		"himport":       func(c *call) any { return c.imports.serve(c.args) },
	}
}

// session is the engine.Session of a call.
type session struct{ *call }

// Serve implements engine.Session.
func (s session) Serve(cmd *engine.Command, args [][]byte) any {
	return (&call{conn: s.conn, def: cmd, args: args}).serveBySession()
}

func (c *call) serveBySession() any {
	if serve := c.functions[c.def.Name]; serve != nil {
		return serve(c)
	}
	name, _ := c.def.Form(c.args)
	return c.functions[name](c)
}

// MayPublish implements engine.Session.
func (s session) MayPublish(channel []byte) engine.Error {
	_, refused := s.channelsOf(s.namespace, "Publish", channel, topology.Write)
	return refused
}

func (c *call) run() {
	def, began := c.def, time.Now()
	commands := [][][]byte{c.args}
	if c.queue != nil && def != nil && def.Name == "exec" {
		commands = append(commands, c.queue.commands...)
	}
	defer func() {
		took := time.Since(began)
		c.metrics.count(def, took)
		c.logIfSlow(commands, took)
	}()
	if def != nil && def.Name == "select" && def.Fits(c.args) && c.queue == nil {
		c.selectFailed = true // whatever refuses it
	}
	traits := def.TraitsOf(c.args)
	queues := c.queue != nil && !traits.Has(engine.Immediate)
	var reply any
	switch refused := c.check(); {
	case refused != "":
		reply = refused
	case queues:
		reply = c.enqueue()
	case def.AsksForHelp(c.args):
		reply = def.Help()
	case traits.Has(engine.Connection):
		reply = c.serveBySession()
		c.showState()
	case c.atClusterPort() && slotCommands[def.Name] != nil:
		reply = c.serveBySlots()
	case c.atClusterPort() && traits.Has(engine.Libraries):
		reply = c.serveLibrariesAtMaster()
	case traits.Has(engine.Libraries):
		reply = c.serveLibraries()
	case c.onlyListens() && len(c.args) <= 2: // PING has the form of a message then
		reply = []any{"pong", bytes.Join(c.args[1:], nil)}
	default:
		reply = c.serveByEngine()
	}
	if refusal, failed := reply.(engine.Error); failed && queues {
		c.breakTransaction(refusal)
	}
	c.reply = engine.AppendReply(c.reply, reply, c.resp3)
}

// check returns why the command cannot run on this connection now, or "".
func (c *call) check() engine.Error {
	if c.caller == nil && (c.def == nil || !c.def.Has(engine.NoAuth)) {
		if err := c.logIn(secure.Login{}); err != nil {
			return errorReply(err)
		}
		c.locate()
	}
	switch def := c.def; {
	case def == nil:
		return unknownCommand(c.args)
	case c.atSentinelPort() && (reaches(def) || def.Has(engine.Publishes)):
		return c.notAtSentinelPort()
	case def.LacksSubcommand(c.args):
		return unknownSubcommand(c.args)
	case !def.Fits(c.args):
		name, _ := def.Form(c.args)
		return wrongArity(name)
	case c.onlyListens() && !def.Has(engine.Listens):
		return notWhileListening(def, c.args)
	case c.selectFailed && (reaches(def) || def.Has(engine.Channels)):
		return errSelectFailed
	case c.db() == nil && (reaches(def) || def.Name == "exec" && c.queue != nil && !c.queue.broken):
		return errLoading
	}
	return ""
}

// reaches reports whether a command needs the cluster.
func reaches(def *engine.Command) bool {
	return def.NamesKeys() || def.Has(engine.Cluster|engine.Script)
}

const errLoading = engine.Error("LOADING the node connects to the cluster: try again in a moment")

func wrongArity(name string) engine.Error {
	return engine.Errorf("ERR wrong number of arguments for '%s' command", name)
}

// unknownCommand is the error of Redis. Of commands that people know it says why they are missing.
func unknownCommand(args [][]byte) engine.Error {
	name := string(args[0][:min(len(args[0]), 128)])
	if clusterCommandNamed(args[0]) != nil { // JuiceFS takes any error with the words "cluster mode" for a cluster
		return engine.Errorf("ERR unknown command '%s': connect Redis Cluster clients to the port of the setting redis_cluster_listen", name)
	}
	if why := engine.Missing(args[0]); why != "" {
		return engine.Errorf("ERR unknown command '%s': Kvasir has no %s", name, why)
	}
	if len(args) == 1 {
		return engine.Errorf("ERR unknown command '%s'", name)
	}
	var begin strings.Builder
	for _, a := range args[1:] {
		if begin.Len() >= 128 {
			break
		}
		fmt.Fprintf(&begin, "'%s' ", a[:min(len(a), 128-begin.Len())])
	}
	return engine.Errorf("ERR unknown command '%s', with args beginning with: %s", name, begin.String())
}

// conditional reports whether the namespace can read and write in one step. The cluster refuses a missing namespace itself.
func (c *conn) conditional() bool {
	ns := c.cfg.Topology().Namespace(c.namespace)
	return ns == nil || ns.Conditional
}

// hasCollections reports whether the namespace can have collections.
func (c *conn) hasCollections() bool {
	ns := c.cfg.Topology().Namespace(c.namespace)
	return ns != nil && ns.HasHeads()
}

// unfit returns why the namespace cannot serve a command with some traits, or "".
func (c *call) unfit(traits engine.Traits) engine.Error {
	switch t := c.cfg.Topology(); {
	case traits.Has(engine.Collections) && !c.hasCollections() && t.Namespace(c.namespace) != nil:
		return engine.Errorf("ERR namespace %s has no lists, hashes, sets or streams: %s", c.namespace, c.better())
	case !traits.Has(engine.Plain) && !c.conditional():
		return engine.Errorf("ERR %s reads before it writes, and namespace %s cannot do both in one step: %s", strings.ToUpper(c.def.Name), c.namespace, c.better())
	}
	return ""
}

func (c *call) noTransactions() engine.Error {
	return engine.Errorf("ERR the command was not executed, because namespace %s has no transactions or scripts: %s", c.namespace, c.better())
}

// playground returns the playground if the caller may use it, or nil.
func (c *call) playground(t *topology.Topology) *topology.Namespace {
	if !c.caller.Uses(t, topology.PlaygroundNamespace) {
		return nil
	}
	return t.Playground()
}

// better says how to get a namespace that can do everything.
func (c *call) better() string {
	advice, t := "convert it with "+topology.ConvertCommand(c.namespace), c.cfg.Topology()
	if ns := c.playground(t); ns != nil && ns.HasHeads() && c.namespace == topology.DefaultNamespace {
		return fmt.Sprintf("use namespace %s with SELECT %s, or %s", ns.Name, databaseOf(t, ns.Name), advice)
	}
	return advice
}

// replicas returns N of the namespace.
func (c *call) replicas() int {
	if ns := c.cfg.Topology().Namespace(c.namespace); ns != nil {
		return ns.N
	}
	return topology.DefaultN
}

// counted returns a reply that has been counted in the memory budget. If there is no room for it and the command can run again, the reply is
// dropped at once: a thousand replies that waited for room would take just the memory that is lacking.
func (c *call) counted(reply []byte) any {
	if len(c.args) > 1 && c.repeatable() {
		c.sizes.Note(c.namespace, c.args[1], len(reply))
	}
	if !c.transport.Reply(len(reply), c.repeatable() && !c.reserved) {
		c.late, c.dropped = true, len(reply)
		return engine.Encoded(nil)
	}
	c.large = len(reply)
	return engine.Encoded(reply)
}

// runAlone runs a command beside no others of its connection. If there is no room for its reply, it waits for that and runs again.
func (c *call) runAlone() {
	c.run()
	if c.late {
		bytes := c.dropped
		*c = c.call(c.args)
		c.runReserving(bytes)
	}
}

// runReserving is runAlone for a command whose reply is expected to have a size, or 0 if that is not known. It waits for the memory first.
func (c *call) runReserving(replyBytes int) {
	if replyBytes == 0 {
		c.runAlone()
		return
	}
	memory := c.transport.Memory().Reserve()
	defer memory.Shrink(0)
	if err := memory.Resize(c.ctx, 2*replyBytes); err != nil {
		c.reply = engine.AppendReply(nil, c.reported(errorReply(err)), c.resp3)
		return
	}
	c.reserved = true
	c.run()
}

func (c *call) repeatable() bool {
	return !c.def.Has(engine.Writes|engine.Publishes) && c.def.Name != "exec"
}
