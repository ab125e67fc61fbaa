package redis

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/pubsub"
)

// call is a command that is being served. The calls of a batch read their connection, and change only themselves, unless they
// are alone.
type call struct {
	*conn
	reply
	// def is the command's entry in the table, or nil.
	def  *command
	args [][]byte
	// large is the size of a reply that was counted, and has to be ended: see counts.
	large int
	// late is set if there was no room for the reply, so that the command has to run again. waitForRoom makes it wait for room.
	late, waitForRoom bool
	wrote             []written
	// ahead is what readAhead has found, if wasRead is set.
	ahead   *client.Record
	wasRead bool
	// expiresAt is the moment at which the command lets a value expire, if it names one and no time to live.
	expiresAt time.Time
	// published counts the receivers of a PUBLISH, which has no reply until then.
	published *pubsub.Receipt
	// step is set if the command is one of a transaction or script. abort is why nothing of that may be written.
	step  *step
	abort error
}

func (c *call) run() {
	def, name := c.def, "unknown"
	if def != nil {
		name = def.name
	}
	c.metrics.commands.WithLabelValues(name).Inc()
	if name == "select" && def.fits(c.args) && c.queue == nil {
		c.selectFailed = true // whatever refuses it
	}
	queued := c.queue != nil && (def == nil || !def.runsAtOnce() || !def.fits(c.args))
	switch {
	case c.caller == nil && (def == nil || !def.open):
		c.fail(c.unauthenticated)
	case def == nil:
		c.refuse(unknownCommand(c.args))
	case def.lacksSubcommand(c.args):
		c.refuse(unknownSubcommand(c.args))
	case !def.fits(c.args):
		name, _ = def.form(c.args)
		c.refuse(fmt.Sprintf("ERR wrong number of arguments for '%s' command", name))
	case c.onlyListens() && !def.forListeners():
		c.refuse(notWhileListening(def, c.args))
	case c.selectFailed && (def.reaches || def.channels):
		c.refuse(errSelectFailed)
	case c.cfg.Client() == nil && (def.reaches || def.name == "exec" && c.queue != nil && !c.queue.broken):
		c.refuse(errLoading)
	case queued:
		c.enqueue()
	case def.edits(c.args) && c.withinPartition(c.args[1:2]):
		c.atomically(needs{read: c.args[1:2], writes: true}, "", c.asProgram())
	default:
		def.run(c)
	}
	if queued && c.b[0] == '-' {
		c.queue.broken = true
	}
}

const errLoading = "LOADING the node connects to the cluster: try again in a moment"

// unknownCommand is the error of Redis. Of commands that people know it says why they are missing.
func unknownCommand(args [][]byte) string {
	name := string(args[0][:min(len(args[0]), 128)])
	if why := missing[strings.ToLower(name)]; why != "" {
		return fmt.Sprintf("ERR unknown command '%s': Kvasir has no %s", name, why)
	}
	var begin strings.Builder
	for _, a := range args[1:] {
		if begin.Len() >= 128 {
			break
		}
		fmt.Fprintf(&begin, "'%s' ", a[:min(len(a), 128-begin.Len())])
	}
	return fmt.Sprintf("ERR unknown command '%s', with args beginning with: %s", name, begin.String())
}

// conditional refuses a command that reads before it writes, unless the namespace does both in one step.
func (c *call) conditional() bool {
	ns := c.cfg.Topology().Namespace(c.namespace)
	if c.step != nil || ns == nil || ns.Conditional { // the cluster refuses a step or a missing namespace itself
		return true
	}
	c.refuse(fmt.Sprintf("ERR %s reads before it writes, and namespace %s cannot do both in one step: %s", strings.ToUpper(string(c.args[0])), c.namespace, c.better()))
	return false
}

// playground returns the playground if the caller may use it, or nil.
func (c *call) playground(t *topology.Topology) *topology.Namespace {
	if !c.caller.Uses(t, topology.PlaygroundNamespace) {
		return nil
	}
	return t.Playground()
}

// better says how to get to a conditional namespace.
func (c *call) better() string {
	t := c.cfg.Topology()
	if ns := c.playground(t); ns != nil && c.namespace == topology.DefaultNamespace {
		return fmt.Sprintf("use namespace %s with SELECT %s, or let another one be database 0 with kvctl namespace create redis --database-0", ns.Name, databaseOf(t, ns.Name))
	}
	i := slices.IndexFunc(t.Namespaces, func(ns topology.Namespace) bool { return ns.Conditional && c.caller.Uses(t, ns.Name) })
	_, own := c.caller.Home(t)
	switch {
	case c.chosen == "" && !own:
		const command = "let another one be database 0 with kvctl namespace create redis --database-0"
		if i < 0 {
			return command
		}
		return fmt.Sprintf("%s, or choose one that can, as with SELECT %s", command, t.Namespaces[i].Name)
	case i >= 0:
		return fmt.Sprintf("choose one that can, as with SELECT %s, or make one with kvctl namespace create NAME --conditional", t.Namespaces[i].Name)
	}
	return "make one that can with kvctl namespace create 1 --conditional, and choose it with SELECT 1"
}

// replicas returns N of the namespace.
func (c *call) replicas() int {
	if ns := c.cfg.Topology().Namespace(c.namespace); ns != nil {
		return ns.N
	}
	return topology.DefaultN
}

// show answers with a value, or refuses if too many replies wait for clients.
func (c *call) show(value []byte) {
	if !c.counts(len(value)) {
		return
	}
	c.bytes(value)
}

// Replies that find no room wait for it, up to roomTimeout.
const (
	roomTimeout      = 5 * time.Second
	roomPollInterval = 50 * time.Millisecond
)

// counts finds room for a reply of a size. If it returns false, the reply must not be made now: replies that are made before
// may take up the room.
func (c *call) counts(size int) bool {
	if c.step != nil { // its reply is counted as a whole
		return true
	}
	for began := time.Now(); !c.transport.Reply(size, !c.def.writes && c.def.name != "exec"); {
		if !c.waitForRoom {
			c.late = true
			return false
		}
		if time.Since(began) >= roomTimeout || c.ctx.Err() != nil {
			c.refuse(fmt.Sprintf("TRYAGAIN too many replies wait for clients to read them: there is no room for one of %d KiB", size>>10))
			return false
		}
		time.Sleep(roomPollInterval)
	}
	c.large = size
	return true
}
