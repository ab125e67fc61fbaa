package redis

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/redis/script"
)

// A round for each command of a pipeline would be slow, above all where commands repeat a key or rely on their order: a job is stored, and
// then queued. So in a namespace with partitions, the commands for each partition are joined into one program. The commands for different
// shards have to keep their order, too, so they are joined into one transaction across these.

// The bounds of the commands that are joined at once.
var (
	maxJoinedBytes    = 256 << 10
	maxJoinedCommands = metamorphic.Limit("redis.maxJoinedCommands", 256, 2)
)

// withinPartition reports whether stored keys share the rounds of a partition.
func (c *conn) withinPartition(keys [][]byte) bool {
	_, shared := c.rule().OfAll(keys)
	return shared
}

// rule returns that of the namespace if it has heads, and else zero.
func (c *conn) rule() partition.Rule {
	if ns := c.cfg.Topology().Namespace(c.namespace); ns != nil && ns.HasHeads() {
		return ns.Partition
	}
	return partition.Rule{}
}

// keepsOrder reports whether the client may rely on the order of pipelined commands for different shards.
func (c *conn) keepsOrder() bool { return !c.atClusterPort() }

// joinsShards reports whether the commands for different shards must not run side by side.
func (c *conn) joinsShards() bool { return c.rule().Shards() > 0 && c.keepsOrder() }

// runPipeline runs commands, and sends their replies from time to time. It joins at most so many.
func (c *conn) runPipeline(commands [][][]byte, most int) (err error) {
	for len(commands) > 0 && !c.done && err == nil {
		c.locate()
		c.imports.rewrite(commands[:min(len(commands), maxJoinedCommands)], c.queue)
		n := 0
		if w := c.windowOf(commands[:min(len(commands), most)]); w != nil {
			n, err = w.commands, c.runWindow(w)
		} else if err = c.flushBeforeWait(commands[0]); err == nil {
			n = c.nextBatch(commands)
			err = c.run(commands[:n])
		}
		if commands = commands[n:]; err == nil && len(c.out) >= flushBytes {
			err = c.flushAndRead()
		}
	}
	return err
}

func (c *conn) flushBeforeWait(args [][]byte) error {
	if traits := engine.Find(args).TraitsOf(args); traits.Has(engine.Sleeps) || c.queue == nil && traits.Has(engine.Blocks) {
		return c.flushAndRead()
	}
	return nil
}

// unit is a command, or those from MULTI to EXEC.
type unit struct {
	// sent is what the client has sent, and runs is that without MULTI and EXEC.
	sent, runs [][][]byte
	keys       [][]byte
	traits     engine.Traits
	group      *group
}

// ordered reports whether the unit must not run beside those of other partitions, because it may publish.
func (u *unit) ordered() bool {
	return len(u.keys) == 0 || u.traits.Has(engine.Script|engine.Publishes)
}

// unitOf returns the unit with which some commands begin, or false if that cannot be joined.
func (c *conn) unitOf(commands [][][]byte) (u unit, ok bool) {
	is := func(name string) func([][]byte) bool {
		return func(args [][]byte) bool { return len(args) == 1 && strings.EqualFold(string(args[0]), name) }
	}
	if u.sent, u.runs = commands[:1], commands[:1]; is("multi")(commands[0]) {
		end := slices.IndexFunc(commands, is("exec"))
		if end < 2 || len(c.watches) > 0 {
			return u, false
		}
		u.sent, u.runs = commands[:end+1], commands[1:end]
	}
	for _, args := range u.runs {
		def := engine.Find(args)
		if def == nil || !def.Fits(args) || def.Has(engine.Connection|engine.AllKeys) || def.Name == "function" {
			return u, false
		}
		if def.Has(engine.Script) && !def.Has(engine.Libraries) {
			if s, _ := engine.FindScript(c.ctx, c.cfg.Scripts, def, args); s == nil {
				return u, false
			}
		}
		u.keys, u.traits = append(u.keys, c.database.StoredAll(def.Keys(args))...), u.traits|def.TraitsOf(args)
	}
	return u, !c.cfg.Crossings.Suspects(c.namespace, u.keys, u.traits)
}

// window is the units that run at once.
type window struct {
	units    []unit
	commands int
	groups   []*group
	path     path
}

// group is the program for one partition of a window.
type group struct {
	call
	commands [][][]byte
	// failed is the error of all commands if nobody knows whether they have taken effect, or if none would. Any other error leaves them
	// unanswered, since only some of them may be at fault.
	failed     engine.Error
	unanswered error
}

// windowOf returns the window with which some commands begin, or nil if joining them gains nothing.
func (c *conn) windowOf(commands [][][]byte) *window {
	if len(commands) < 2 || c.queue != nil || c.replies == skipNext || c.caller == nil || c.selectFailed || c.atSentinelPort() || c.onlyListens() || c.db() == nil {
		return nil
	}
	publishes := func(args [][]byte) bool { return engine.Find(args).TraitsOf(args).Has(engine.Publishes) }
	w, rule := &window{path: round}, c.rule()
	if publishes(commands[0]) { // they wait for the other nodes together
		w.path = direct
	} else if !rule.Groups() {
		return nil
	}
	if w.path == round && c.joinsShards() {
		return c.orderedWindow(commands)
	}
	most := c.transport.Begin(len(commands))
	c.transport.End(0, 0)
	groups, ordered := map[string]*group{}, false
	for size := 0; w.commands < len(commands) && size < maxJoinedBytes; {
		u, ok := c.unitOf(commands[w.commands:])
		p, shared := rule.OfAll(u.keys)
		switch u.group = groups[string(p)]; {
		case w.path == direct:
			ok = ok && publishes(u.sent[0])
		case len(u.keys) == 0 && len(w.groups) == 1 && (shared || !u.traits.Has(engine.Script)):
			u.group = w.groups[0]
		default:
			ok = ok && shared
		}
		n := len(w.groups)
		if u.group == nil {
			u.group, n = &group{call: call{conn: c}}, n+1
		}
		if ordered = ordered || u.ordered(); !ok || n > most || n > 1 && ordered {
			break
		}
		if n > len(w.groups) {
			w.groups, groups[string(p)] = append(w.groups, u.group), u.group
		}
		size += u.sizeBytes()
		w.add(u)
	}
	if len(w.units) == len(w.groups) {
		return nil
	}
	return w
}

func (u *unit) sizeBytes() (size int) {
	for _, args := range u.runs {
		for _, word := range args {
			size += len(word)
		}
	}
	return size
}

func (w *window) add(u unit) {
	w.units = append(w.units, u)
	w.commands += len(u.sent)
	u.group.hasTransaction = u.group.hasTransaction || len(u.sent) > len(u.runs)
	u.group.commands = append(u.group.commands, u.runs...)
}

// maxShardChanges is how often a pipeline may turn to another shard for its parts to run one after the other. That takes no more rounds than a
// transaction across shards, and locks nothing.
const maxShardChanges = 3

// orderedWindow is windowOf with only one group.
func (c *conn) orderedWindow(commands [][][]byte) *window {
	var units []unit
	var traits engine.Traits
	rule, shard, changes, beforeChange, keys := c.rule(), -1, 0, 0, 0
	for taken, size := 0, 0; taken < len(commands) && size < maxJoinedBytes; {
		u, ok := c.unitOf(commands[taken:])
		traits, keys = traits|u.traits, keys+len(u.keys)
		if !ok || !traits.Has(engine.Writes) && keys > txn.MaxKeys { // so many reads need no locks
			break
		}
		for _, key := range u.keys {
			if shard >= 0 && rule.ShardOf(key) != shard {
				changes++
			}
			shard = rule.ShardOf(key)
		}
		if changes == 0 {
			beforeChange++
		}
		units = append(units, u)
		taken, size = taken+len(u.sent), size+u.sizeBytes()
	}
	if changes <= maxShardChanges {
		units = units[:beforeChange]
	}
	if len(units) < 2 {
		return nil
	}
	w := &window{path: round, groups: []*group{{call: call{conn: c}}}}
	for _, u := range units {
		u.group = w.groups[0]
		w.add(u)
	}
	return w
}

// runWindow runs the groups side by side, and then the units that these have not answered.
func (c *conn) runWindow(w *window) (err error) {
	commands, began := w.units[0].sent[:w.commands], time.Now()
	c.begin(commands)
	c.transport.Begin(len(w.groups))
	c.turns.take(&c.turn, c.namespace, len(w.groups), c.ctx.Done())
	var others sync.WaitGroup
	for _, g := range w.groups[1:] {
		c.cfg.Pool.GoFor(&others, func() { g.run(w.path) })
	}
	w.groups[0].run(w.path)
	others.Wait()
	c.endTurn()
	size, each := 0, time.Since(began)/time.Duration(w.commands)
	for _, g := range w.groups {
		size += len(g.reply)
	}
	c.transport.End(len(w.groups), size)
	if g := w.groups[0]; len(w.groups) == 1 && g.unanswered != nil {
		most := 0
		if asError(g.unanswered).Code == codes.InvalidArgument {
			most = w.commands / 2
		}
		return c.runPipeline(commands, most)
	}
	for _, u := range w.units {
		if u.group.unanswered == nil {
			c.answer(&u, each)
		} else if err == nil {
			err = c.runPipeline(u.sent, 0)
		}
	}
	for _, g := range w.groups {
		c.keep(&g.call)
	}
	c.caching = false
	return err
}

var errNoRoom = errors.New("there is no memory for the replies")

func (g *group) run(by path) {
	defer func(began time.Time) { g.logIfSlow(g.commands, time.Since(began)) }(time.Now())
	p := g.program(g.commands...)
	f := p.Footprint()
	p.ShortReply, p.Impatient = true, f.Any.Has(engine.Blocks)
	if g.def = (&engine.Command{Traits: f.Any}); by == round && f.Any.Has(engine.Channels) && !f.Any.Has(engine.Writes) {
		g.unanswered = engine.ErrDeclined // it needs other rights than a round checks
		return
	}
	paths := []path{by}
	if by == round && len(g.commands) > 1 && g.joinsShards() && !g.withinPartition(f.Keys) {
		paths = plan(p, f, g.cfg.Topology().Namespace(g.namespace))
	}
	r, served, err := g.readLocally(p, f)
	if !served {
		r, err = g.executeBy(paths, p, f)
	}
	switch {
	case err == nil:
		if g.reply = engine.AppendReply(nil, g.counted(r.Reply), g.resp3); g.late {
			g.unanswered = errNoRoom
		}
	case errors.Is(err, client.ErrOutcomeUnknown) || asError(err).Code == codes.Unavailable:
		g.failed = errorReply(err)
	case err.Error() == script.ErrKilled.Error(): // trying the commands one by one would start the script again
		g.failed = errorReply(err)
	default:
		g.unanswered = err
	}
}

// answer sends the replies to the next unit of a group.
func (c *conn) answer(u *unit, each time.Duration) {
	for _, args := range u.sent {
		c.metrics.count(engine.Find(args), each)
	}
	c.report(u.sent)
	if c.replies == repliesOff {
		u.group.reply = nil
		return
	}
	if len(u.sent) > 1 {
		c.send(engine.OK)
		for range u.runs {
			c.send(queued)
		}
	}
	if u.group.failed != "" {
		c.send(u.group.failed)
		return
	}
	if len(u.sent) > 1 {
		c.out = engine.AppendArray(c.out, len(u.runs))
	}
	end := engine.ReplyBytes(u.group.reply, len(u.runs))
	c.out, u.group.reply = append(c.out, u.group.reply[:end]...), u.group.reply[end:]
}
