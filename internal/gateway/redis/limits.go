package redis

import (
	"bytes"
	"errors"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

// commandBytes is how much memory a command, script or transaction may take.
func (s *Server) commandBytes() int { return s.cfg.Topology().Settings.CommandBytes(s.cfg.MemoryBytes) }

// mostBytes returns how many bytes a command may have, and the settings that raise that. What a value or a batch may have is checked later.
func (c *conn) mostBytes() (bytes int, settings string) {
	c.locate()
	s := &c.located.Settings
	most := 2*max(s.ValueBytes(c.located.Namespace(c.namespace)), s.MaxBatchBytes) + rpc.LargeBytes
	if c.caller != nil && c.hasCollections() && c.commandBytes()/4 > most {
		return c.commandBytes() / 4, topology.KeyMaxCommandBytes
	}
	return most, "max_value_bytes or max_batch_bytes"
}

const (
	// workingWordBytes is the memory that each word of a command takes while the command runs, besides the word itself.
	workingWordBytes = 256
	// workingCallBytes is that of a command which runs beside others: mostly the stacks of its goroutine and its request.
	workingCallBytes = 8 << 10
)

// mostWords returns how many words a command may have.
func (c *conn) mostWords() int { return c.commandBytes() / workingWordBytes }

// workingBytes returns the memory that commands take while they run at once, besides their bytes.
func (c *conn) workingBytes(commands [][][]byte) int {
	bytes := len(commands) * workingCallBytes
	for _, args := range commands {
		bytes += len(args)*workingWordBytes + 2*c.expectedReply(args)
		if len(args) > 2 && engine.Find(args).TraitsOf(args).Has(engine.KeyByKey) { // its keys may each get a goroutine and a request
			bytes += min(len(args)-1, keysAtOnce) * 2 * workingCallBytes
		}
	}
	return bytes
}

// expectedReply returns the size of the last reply for the first key of a read, if that was large. For MGET, which may never have had a
// reply, it is at least the sum of the large values that were seen of the other keys.
func (c *conn) expectedReply(args [][]byte) int {
	if len(args) < 2 || c.queue != nil {
		return 0
	}
	bytes := c.sizes.Expected(c.namespace, args[1])
	if bytes > 0 && engine.Find(args).TraitsOf(args).Has(engine.Writes) {
		return 0
	}
	others := 0
	if len(args) > 2 && strings.EqualFold(string(args[0]), "mget") {
		for _, key := range args[2:] {
			others += c.sizes.Expected(c.namespace, key)
		}
	}
	return max(bytes, min(others, engine.SmallBytes))
}

// affordable returns the first commands of a pipeline, as many as the memory budget lets run at once. It waits only for the memory of
// the first one, and fails if that does not come. SELECT ends them, since the next ones may be for another namespace.
func (c *conn) affordable(commands [][][]byte) ([][][]byte, error) {
	if i := slices.IndexFunc(commands, isSelect); i >= 0 {
		commands = commands[:i+1]
	}
	for n := len(commands); n > 1; n /= 4 {
		if c.working.TrySpare(c.workingBytes(commands[:n])) {
			return commands[:n], nil
		}
	}
	return commands[:1], c.working.Resize(c.ctx, c.workingBytes(commands[:1]))
}

func isSelect(args [][]byte) bool {
	return len(args) == 2 && bytes.EqualFold(args[0], []byte("select"))
}

// limitSettings are the limits that an operator can raise. Their refusals name them.
var limitSettings = []string{topology.KeyMaxCommandBytes, topology.KeyMaxCommandTime, topology.KeyMaxScriptTime, "max_value_bytes", "max_partition_bytes", "max-bytes"}

// abortLimits are those of them at which a command is ended while it runs.
var abortLimits = limitSettings[:3]

// failure returns the reply for the error of a command, and reports the error if Redis would have served the command.
func (c *call) failure(err error) engine.Error {
	reply := errorReply(err)
	e, ofClient := errors.AsType[*client.Error](err)
	if ofClient && (e.Is(client.ErrInvalidArgument) || e.Reason == kverror.ReasonValueTooLong) || asError(err).Code == codes.InvalidArgument || strings.HasPrefix(string(reply), "OOM") {
		return c.reported(reply)
	}
	return reply
}

// reported logs and counts a refusal, and returns it. Many libraries hide errors, or repeat the command for ever, so an operator may learn of
// it in no other way.
func (c *call) reported(refusal engine.Error) engine.Error {
	limit := "other"
	if i := slices.IndexFunc(limitSettings, func(name string) bool { return strings.Contains(string(refusal), name) }); i >= 0 {
		limit = limitSettings[i]
	}
	c.aborted = slices.Contains(abortLimits, limit)
	if c.metrics.refusals.WithLabelValues(limit).Inc(); c.refusalLog.Allow() {
		attrs := []any{"namespace", c.namespace, "address", c.transport.RemoteAddr(), "reason", string(refusal)}
		if c.def != nil {
			attrs = append(attrs, "command", c.def.Name)
		}
		if c.script != "" {
			attrs = append(attrs, "script", c.script)
		}
		c.cfg.Logger.Warn("refused a command of a Redis client", attrs...)
	}
	return refusal
}
