package redis

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/localread"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/sentinel"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/tracking"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/budget"
	"github.com/kvasirdb/kvasir/internal/transport/port"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
)

// conn is a connection, with what its client has set. Its goroutine runs commands that change that alone, and others in batches:
// see nextBatch.
type conn struct {
	*Server
	transport *rpc.GatewayConn
	port      sentinel.Port
	cluster   *clusterSession // nil except at the cluster port
	ctx       context.Context
	cancel    context.CancelFunc
	in        input
	departure departure
	out       []byte
	// waiting are the sizes of large replies that out has.
	waiting []int

	id    int64
	begun time.Time
	resp3 bool
	name  string
	// library, libraryVersion and capabilities are what the client has said about itself.
	library, libraryVersion, capabilities string
	replies                               replyMode
	// caller is nil until the client has logged in.
	caller *access.Caller
	// chosen is the namespace of SELECT, or "" for the caller's home. namespace is the one in use by the topology located.
	chosen, namespace string
	// database is that within the home. locate adapts it to the namespace.
	database database.Number
	located  *topology.Topology
	// selectFailed is set from a refused SELECT until one succeeds. Some programs ignore the refusal, and would use the records of
	// the namespace that they were in before.
	selectFailed bool
	writes       writes
	session      localread.Session
	imports      hashImports
	// queue is set between MULTI and EXEC.
	queue *queue
	// watches has the keys as they were at WATCH.
	watches map[watchedKey]engine.Row
	// transactionBytes is the memory of the queue and the watches. transactionMemory counts it in the budget.
	transactionBytes  int
	transactionMemory budget.Reservation
	// working counts the memory of the commands that run: see workingBytes.
	working budget.Reservation
	turn    turn
	// listener is set from the first subscription on.
	listener *listener
	// monitoring is set after MONITOR.
	monitoring *monitoring
	// tracker is set while tracking is on. caching is set from CLIENT CACHING YES until after the next command or transaction.
	tracker  *tracker
	caching  bool
	mailbox  *tracking.Mailbox
	state    atomic.Pointer[clientState]
	activity activity
	// requests has the times of those that the present commands have made.
	requests slowlog.Collector
	done     bool // after QUIT
}

func newConn(s *Server, transport *rpc.GatewayConn, accepted *port.Conn) *conn {
	c := &conn{Server: s, transport: transport, port: s.portOf(transport), cluster: s.newClusterSession(transport), begun: time.Now(), mailbox: tracking.NewMailbox()}
	c.id = int64(s.cfg.Roster.Self()%(1<<20)<<32) + s.lastID.Add(1)%(1<<32) // programs keep it in a float
	memory := transport.Memory()
	c.transactionMemory = memory.Reserve()
	c.working = memory.Reserve()
	c.in = input{
		transport: transport, accepted: accepted, stopping: s.stopping, most: c.mostBytes, mostWords: c.mostWords, patience: c.patience, memory: memory.Reserve(),
		ahead: readAhead{transport: transport, server: s, memory: memory.Reserve()},
	}
	return c
}

// serve serves commands until the client ends the connection, or has to.
func (c *conn) serve() {
	ctx, cancel := c.transport.Context(c.work)
	defer cancel()
	c.ctx, c.cancel = slowlog.WithCollector(ctx, &c.requests), cancel
	defer c.in.close()
	defer c.endReplies()
	defer c.stopListening()
	defer c.stopMonitoring()
	defer c.endTransaction()
	c.forget()
	c.showState()
	c.showActivity(nil)
	defer c.enroll(c)()
	for !c.done && c.stopping.Err() == nil {
		c.in.keep = c.queue != nil || len(c.watches) > 0 || c.listener.count() > 0 || c.tracker != nil || c.monitoring != nil
		c.unlockWrites()
		commands, err := c.in.next(ctx)
		c.lockWrites()
		var large errTooLarge
		var broken protocolError
		switch {
		case errors.As(err, &large):
			c.refuse(large.cause)
		case errors.As(err, &broken):
			c.send(engine.Error("ERR " + broken.Error()))
			c.done = true
			defer port.Linger(c.transport)
		case err != nil:
			return
		}
		if moved := c.redirect(commands); moved != "" {
			c.send(moved)
			commands = nil
		}
		err = c.runWithinBudget(commands)
		if c.showActivity(nil); err != nil || c.flushAndRead() != nil || c.pushInvalidations() != nil {
			return
		}
	}
}

// runWithinBudget runs commands in as many parts as the memory budget demands.
func (c *conn) runWithinBudget(commands [][][]byte) error {
	defer c.working.Shrink(0)
	for len(commands) > 0 && !c.done {
		c.locate()
		part, refusal := c.affordable(commands)
		commands = commands[len(part):]
		if refusal != nil {
			c.refuse(refusal)
		} else if err := c.runPipeline(part, maxJoinedCommands); err != nil {
			return err
		}
	}
	return nil
}

// refuse answers a command that was dropped without a look at it.
func (c *conn) refuse(cause error) {
	refusal := (&call{conn: c}).reported(errorReply(cause))
	if !c.dropsReply(nil) {
		c.send(refusal)
	}
	if c.queue != nil {
		c.breakTransaction(refusal)
	}
}

// send adds a reply to those that wait for flush.
func (c *conn) send(reply any) { c.out = engine.AppendReply(c.out, reply, c.resp3) }

// flushBytes is how many bytes of replies wait for the last command of a pipeline.
const flushBytes = 32 << 10

func (c *conn) flush() error {
	_, err := c.transport.Write(c.out)
	c.endReplies()
	c.out = c.out[:0]
	if cap(c.out) > baseBytes {
		c.out = nil
	}
	return err
}

// endReplies releases the memory of the replies that have been written or dropped.
func (c *conn) endReplies() {
	for _, size := range c.waiting {
		c.transport.Written(size)
	}
	c.waiting = c.waiting[:0]
}

// forget makes the client who it is without a login: the user of its certificate, if it has one.
func (c *conn) forget() {
	c.caller, c.located = c.cfg.Guard.Greet(c.ctx), nil
}

// logIn finds out who the client is. After a failure it is who it was, since its subscriptions continue.
func (c *conn) logIn(login secure.Login) error {
	caller, err := c.cfg.Guard.Enter(c.ctx, login)
	if err == nil {
		c.caller, c.located = caller, nil
	}
	return err
}

// maxBatchGets bounds the gets of a batch, and keysAtOnce the keys of its other reads, which keep more in memory. Replies are expected to
// be as large as earlier ones, so a whole pipeline that asks for large values after small ones would be read at once.
const maxBatchGets = 128

// nextBatch returns how many of the next commands run at once. No two have a key in common that one of them writes. Nor do two
// share a partition, even if both only read: other clients could tell that the second had read before the first.
func (c *conn) nextBatch(commands [][][]byte) int {
	if len(commands) == 1 || c.queue != nil || alone(commands[0]) || c.joinsShards() {
		return c.transport.Begin(1)
	}
	touched := make(map[string]bool, len(commands)) // whether a key is written
	n, gets, reads := 0, 0, 0
	ns := c.located.Namespace(c.namespace)
	byPartition := ns != nil && ns.HasHeads()
	for ; n < len(commands); n++ {
		def := engine.Find(commands[n])
		traits := def.TraitsOf(commands[n])
		writes := traits.Has(engine.Writes)
		if alone(commands[n]) || n > 0 && traits.Has(engine.ShowsOld) {
			break
		}
		keys := c.database.StoredAll(def.Keys(commands[n]))
		if byPartition {
			keys = topology.Convert(keys, ns.RegisterOf)
		}
		if def.Name == "get" {
			gets++
		} else if !writes {
			reads += len(keys)
		}
		if gets > maxBatchGets || reads > keysAtOnce {
			break
		}
		for _, key := range keys {
			if written, found := touched[string(key)]; found && (written || writes || byPartition) {
				return c.transport.Begin(n)
			}
		}
		for _, key := range keys {
			touched[string(key)] = writes || touched[string(key)]
		}
		if traits.Has(engine.ShowsOld) {
			return c.transport.Begin(1)
		}
	}
	return c.transport.Begin(max(n, 1))
}

// alone reports whether a command must not run beside others.
func alone(args [][]byte) bool {
	def := engine.Find(args)
	return def == nil || !def.NamesKeys() || !def.Fits(args) || def.Has(engine.Blocks)
}

// begin precedes commands that run at once.
func (c *conn) begin(commands [][][]byte) {
	c.push()
	c.requests.Reset()
	c.showActivity(commands[len(commands)-1])
	c.track(commands)
}

// run runs commands at once, and appends their replies in order.
func (c *conn) run(commands [][][]byte) error {
	c.begin(commands)
	c.report(commands)
	if def := engine.Find(commands[0]); def == nil || def.Name != "client" {
		defer func() { c.caching = c.caching && c.queue != nil }()
	}
	calls := make([]call, len(commands))
	for i, args := range commands {
		calls[i] = c.call(args)
	}
	c.runCalls(calls, commands)
	if i := slices.IndexFunc(calls, func(c call) bool { return c.late }); i >= 0 {
		return c.inTurn(calls, i)
	}
	size := 0
	for i := range calls {
		size += len(calls[i].reply)
	}
	if len(calls) > 1 {
		c.out = slices.Grow(c.out, size)
	}
	for i := range calls {
		c.take(&calls[i])
	}
	c.transport.End(len(calls), size)
	return nil
}

// runCalls runs the calls of some commands side by side.
func (c *conn) runCalls(calls []call, commands [][][]byte) {
	c.awaitTurn(calls)
	defer c.endTurn()
	if c.queue == nil && !slices.ContainsFunc(calls, call.outlivesClient) {
		c.watchForDeparture()
		defer c.endWatch()
	}
	var others sync.WaitGroup
	var gets []*call
	for i := range calls {
		switch next := &calls[i]; {
		case len(calls) == 1:
			next.runAlone()
		case next.def.Name == "get":
			gets = append(gets, next)
		default:
			c.cfg.Pool.GoFor(&others, next.run)
		}
	}
	began := time.Now()
	crowded, release := c.prefetch(gets)
	defer release()
	if len(gets) > 1 {
		gets[0].logIfSlow(commands, time.Since(began))
	}
	for _, get := range gets {
		switch {
		case get.ahead != nil:
			get.run()
		case crowded:
			get.late = true
		default:
			c.cfg.Pool.GoFor(&others, get.run)
		}
	}
	others.Wait()
}

// outlivesClient reports whether a command has to run on if its client leaves, or looks out for that itself.
func (c call) outlivesClient() bool {
	return c.def == nil || c.def.TraitsOf(c.args).Has(engine.Writes|engine.Publishes|engine.Script|engine.Connection|engine.Blocks|engine.Sleeps)
}

func (c *conn) call(args [][]byte) call {
	return call{conn: c, def: c.command(args), args: args}
}

// take takes over the reply of a command, if the client wants it.
func (c *conn) take(done *call) {
	if c.dropsReply(done.def) {
		done.reply = nil
	}
	c.keep(done)
}

// keep takes over what a call has left: its reply, the memory for that, and its writes.
func (c *conn) keep(done *call) {
	if len(c.out) == 0 && len(done.reply) > cap(c.out) {
		c.out = done.reply // large values are not copied
	} else {
		c.out = append(c.out, done.reply...)
	}
	if done.large > 0 {
		c.waiting = append(c.waiting, done.large)
	}
	c.writes.add(done.wrote)
	done.reply, done.ahead = nil, nil // the batch may last as long as the client does not read
}

// inTurn completes a batch whose large replies found no room beside each other, of which late was the first. From there on,
// it runs reads again, one by one, and sends each reply before it runs the next one.
func (c *conn) inTurn(calls []call, late int) error {
	for i := late; i < len(calls); i++ {
		if again := &calls[i]; again.large > 0 && again.repeatable() {
			c.transport.Written(again.large)
			again.reply, again.ahead, again.large, again.late = nil, nil, 0, true
		}
	}
	size := 0
	defer func() { c.transport.End(len(calls), size) }()
	for i := range calls {
		if calls[i].late {
			if err := c.flushAndRead(); err != nil {
				for _, left := range calls[i:] {
					c.transport.Written(left.large)
				}
				return err
			}
			calls[i] = c.call(calls[i].args)
			calls[i].runReserving(c.expectedReply(calls[i].args))
		}
		size += len(calls[i].reply)
		c.take(&calls[i])
	}
	return nil
}

// locate finds the namespace that the client has chosen, or its caller's home.
func (c *conn) locate() {
	t := c.cfg.Topology()
	if t == c.located {
		return
	}
	c.located, c.namespace = t, c.chosen
	if c.chosen == "" && c.caller != nil {
		c.namespace, _ = c.caller.Home(t)
	}
	c.database = database.Number(c.database.Index()).Within(t.Namespace(c.namespace))
}
