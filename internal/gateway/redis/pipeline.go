package redis

import (
	"errors"
	"slices"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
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
		def := c.commands.find(args)
		return def != nil && def.data != nil
	})
}

// joinable returns how many of the next commands can run as one program.
func (c *conn) joinable(commands [][][]byte) (n int) {
	if len(commands) < 2 || c.queue != nil || c.caller == nil || c.selectFailed || c.onlyListens() || c.cfg.Client() == nil || !c.hasDatatypes(commands) {
		return 0
	}
	var keys [][]byte
	for size := 0; n < min(len(commands), maxJoinedCommands) && size < maxJoinedBytes; n++ {
		args := commands[n]
		def := c.commands.find(args)
		if def.alone(args) || !def.fits(args) {
			break
		}
		if keys = append(keys[:min(len(keys), 1)], def.keys(args)...); !c.withinPartition(keys) {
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
	n := c.needs(commands...)
	n.onlyInRound = true
	all := call{conn: c, reply: reply{three: c.three}, def: &command{writes: n.writes}}
	c.transport.Begin(1)
	err := all.inOneStep(n, &program{commands: commands})
	c.transport.End(1, len(all.b))
	if all.late || err != nil && !errors.Is(err, client.ErrOutcomeUnknown) && kverror.AsError(err).Code != codes.Unavailable {
		return false
	}
	for _, args := range commands {
		if c.metrics.commands.WithLabelValues(c.commands.find(args).name).Inc(); err != nil {
			all.fail(err)
		}
	}
	c.take(&all)
	return true
}

// runPipeline runs commands, and sends their replies from time to time.
func (c *conn) runPipeline(commands [][][]byte, join bool) (err error) {
	for len(commands) > 0 && !c.done && err == nil {
		if def := c.commands.find(commands[0]); def.blocks() || c.queue == nil && def.awaits(commands[0]) {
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
