package redis

import (
	"errors"
	"slices"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// Pipelines for collections mostly repeat a key, or rely on their order: a job is stored, and then queued. A round for each command would
// be slow, so neighbours within a partition run as one program.

// The bounds of such a program.
var (
	maxJoinedBytes    = 256 << 10
	maxJoinedCommands = metamorphic.Limit("redis.maxJoinedCommands", 256, 2)
)

// withinPartition reports whether keys share the rounds of a partition.
func (c *conn) withinPartition(keys [][]byte) bool {
	ns := c.cfg.Topology().Namespace(c.namespace)
	if ns == nil || !ns.HasHeads() {
		return false
	}
	_, shared := ns.Partition.OfAll(keys)
	return shared
}

func (c *conn) hasDatatypes(commands [][][]byte) bool {
	return c.hasCollections() && slices.ContainsFunc(commands[:min(len(commands), maxJoinedCommands)], func(args [][]byte) bool {
		def := engine.Find(args)
		return def != nil && def.NamesKeys() && !def.TraitsOf(args).Has(engine.Direct)
	})
}

// joinable returns how many of the next commands can run as one program.
func (c *conn) joinable(commands [][][]byte) (n int) {
	if len(commands) < 2 || c.queue != nil || c.caller == nil || c.selectFailed || c.onlyListens() || c.cfg.Client() == nil {
		return 0
	}
	for n < len(commands) && engine.Find(commands[n]).TraitsOf(commands[n]).Has(engine.Publishes) {
		n++ // they wait for the other nodes together
	}
	if n > 0 || !c.hasDatatypes(commands) {
		return n
	}
	var keys [][]byte
	for size := 0; n < min(len(commands), maxJoinedCommands) && size < maxJoinedBytes; n++ {
		args := commands[n]
		def := engine.Find(args)
		if alone(args) {
			break
		}
		if keys = append(keys[:min(len(keys), 1)], def.Keys(args)...); !c.withinPartition(keys) {
			break
		}
		for _, word := range args {
			size += len(word)
		}
	}
	return n
}

// runJoined runs commands as one program, and reports whether it has answered them. It has not if only some of them may be at fault.
func (c *conn) runJoined(commands [][][]byte) (answered bool) {
	c.push()
	p, paths := c.program(commands...), []path{round}
	f := p.Footprint()
	if f.All.Has(engine.Publishes) {
		paths[0] = direct
	}
	all := call{conn: c, def: &engine.Command{Traits: f.Any}}
	c.transport.Begin(1)
	r, err := all.executeBy(paths, p, f)
	if err == nil {
		all.reply = engine.AppendReply(nil, all.counted(r.Reply), c.resp3)
	}
	c.transport.End(1, len(all.reply))
	if all.late || err != nil && !errors.Is(err, client.ErrOutcomeUnknown) && asError(err).Code != codes.Unavailable {
		return false
	}
	for _, args := range commands {
		if c.metrics.count(engine.Find(args)); err != nil {
			all.reply = engine.AppendReply(all.reply, errorReply(err), c.resp3)
		}
	}
	c.take(&all)
	return true
}

// runPipeline runs commands, and sends their replies from time to time.
func (c *conn) runPipeline(commands [][][]byte, join bool) (err error) {
	for len(commands) > 0 && !c.done && err == nil {
		if traits := engine.Find(commands[0]).TraitsOf(commands[0]); traits.Has(engine.Sleeps) || c.queue == nil && traits.Has(engine.Blocks) {
			if err := c.flush(); err != nil {
				return err
			}
		}
		n := 0
		if c.locate(); join {
			n = c.joinable(commands)
		}
		if n < 2 {
			n = c.nextBatch(commands)
			err = c.run(commands[:n])
		} else if !c.runJoined(commands[:n]) {
			err = c.runPipeline(commands[:n], false)
		}
		if commands = commands[n:]; err == nil && len(c.out) >= flushBytes {
			err = c.flush()
		}
	}
	return err
}
