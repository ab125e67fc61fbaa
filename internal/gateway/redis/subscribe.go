package redis

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/pubsub"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/sentinel"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// listener is what a connection has from its first subscription on. The connection's goroutine waits for commands, so a second
// one writes the messages.
type listener struct {
	*pubsub.Subscriber
	// writeLock has a value while one of the two goroutines uses the connection. The connection's goroutine has the turn from
	// reading commands until it has written their replies, so no message comes before the reply to its SUBSCRIBE.
	writeLock chan struct{}
	// end closes the connection, and ended is closed when the second goroutine has ended.
	end   context.CancelCauseFunc
	ended chan struct{}

	channels, patterns map[string]subscription
	// sources counts the subscriptions by what they depend on.
	sources map[source]int
	// made counts all subscriptions so far, and shards the channels that are shard channels.
	made, shards int
}

type subscription struct {
	source
	// number is the order in which subscriptions were made.
	number int
}

// source is where the messages of a subscription come from.
type source struct {
	// namespace is its lineage, so that subscriptions outlast a conversion.
	namespace uint32
	// name is what the namespace was called when the subscription was made.
	name string
	// home is set if the subscription was made for database 0, which can become another namespace.
	home bool
	// feed is set if the subscription is for events, and label is how their channels name the namespace, or anyDatabase.
	label string
	feed  *feed
}

// recheckInterval is how soon a subscriber that gets no messages learns that its subscriptions have ended.
const recheckInterval = time.Second

// listen gives the connection a listener, and the turn to the calling goroutine.
func (c *conn) listen() {
	ctx, end := context.WithCancelCause(c.ctx)
	l := &listener{
		Subscriber: c.hubAt(c.port).NewSubscriber(end), writeLock: make(chan struct{}, 1), end: end, ended: make(chan struct{}),
		channels: map[string]subscription{}, patterns: map[string]subscription{}, sources: map[source]int{},
	}
	l.writeLock <- struct{}{}
	c.listener = l
	context.AfterFunc(ctx, func() {
		if cause := context.Cause(ctx); errors.Is(cause, pubsub.ErrTooSlow) {
			c.cfg.Logger.Warn("disconnected a Redis client", "address", c.transport.RemoteAddr(), "reason", cause)
		}
		c.transport.Close()
	})
	go func() {
		defer close(l.ended)
		recheck := time.NewTicker(recheckInterval)
		defer recheck.Stop()
		for ctx.Err() == nil {
			select {
			case <-l.Ready():
			case <-c.mailbox.Ready():
			case <-recheck.C:
			case <-ctx.Done():
			}
			select {
			case l.writeLock <- struct{}{}:
				if c.push(); ctx.Err() == nil && c.pushInvalidations() != nil {
					end(nil)
				}
				<-l.writeLock
			case <-ctx.Done():
			}
		}
	}()
}

// lockWrites and unlockWrites surround what the connection's goroutine does besides reading.
func (c *conn) lockWrites() {
	if c.listener != nil {
		c.listener.writeLock <- struct{}{}
	}
}

func (c *conn) unlockWrites() {
	if c.listener != nil {
		<-c.listener.writeLock
	}
}

// stopListening ends the listener of a connection that ends.
func (c *conn) stopListening() {
	if l := c.listener; l != nil {
		l.end(nil)
		<-l.ended
		c.unsubscribeAll()
		c.stopTracking()
		l.Close()
	}
}

// push writes the messages that wait, behind the replies so far. If the client may no longer have them, it says why and ends the
// connection, because the protocol has no other way to end a subscription.
// REQUIRES: the caller has the turn.
func (c *conn) push() {
	l := c.listener
	if l == nil {
		return
	}
	err := c.mayListen()
	if err == nil {
		err = l.Drain(c.writeMessages)
	} else if !c.done {
		l.Close() // before the client knows, so that publishers no longer count it
		c.send(errorReply(err))
		_ = c.flush() // the connection ends anyway
	}
	if err != nil {
		c.done = true
		l.end(err)
	}
}

// mayListen returns why one of the subscriptions has to end, or nil.
func (c *conn) mayListen() error {
	t := c.cfg.Topology()
	for from := range c.listener.sources {
		ns := t.Namespace(from.name) // publishers go by the name
		if ns == nil || ns.Lineage() != from.namespace {
			if !slices.ContainsFunc(t.Namespaces, func(ns topology.Namespace) bool { return ns.Lineage() == from.namespace }) {
				return refusal("the subscription has ended, because its namespace was dropped")
			}
			return refusal("the subscription has ended, because its namespace has another name now")
		}
		if err := c.caller.Keeps(t, "Subscribe", ns.Name, topology.Read); err != nil {
			return err
		}
		if from.feed != nil {
			if err := from.feed.ended(ns); err != nil {
				return err
			}
		}
		if home, _ := c.caller.Home(t); from.home && home != ns.Name {
			return refusal("the subscription has ended, because database 0 is another namespace now")
		}
	}
	return nil
}

func (c *conn) writeMessages(messages []pubsub.Delivery) error {
	for _, m := range messages {
		head := engine.Push{"message", m.Channel, engine.Encoded(nil)}
		if m.Topic.Pattern {
			head = engine.Push{"pmessage", m.Topic.Name, m.Channel, engine.Encoded(nil)}
		} else if name, isShard := bytes.CutPrefix(m.Channel, []byte(engine.ShardPrefix)); isShard {
			head[0], head[1] = "smessage", name
		}
		c.send(head)
		if c.out = append(strconv.AppendInt(append(c.out, '$'), int64(len(m.Payload)), 10), "\r\n"...); len(c.out)+len(m.Payload) >= flushBytes {
			if err := c.flush(); err != nil {
				return err
			}
		}
		if len(m.Payload) < flushBytes {
			c.out = append(c.out, m.Payload...)
		} else if _, err := c.transport.Write(m.Payload); err != nil { // a copy for each subscriber would have no bound
			return err
		}
		c.out = append(c.out, "\r\n"...)
	}
	return c.flush()
}

// of returns the subscriptions to patterns or to channels. The listener may be nil.
func (l *listener) of(patterns bool) map[string]subscription {
	switch {
	case l == nil:
		return nil
	case patterns:
		return l.patterns
	}
	return l.channels
}

func (l *listener) count() int { return len(l.of(false)) + len(l.of(true)) }

func (l *listener) shardCount() int {
	if l == nil {
		return 0
	}
	return l.shards
}

// onlyListens reports whether the client takes all that it reads for messages, as it must in RESP2 while it has subscriptions.
func (c *conn) onlyListens() bool { return !c.resp3 && c.listener.count() > 0 }

func notWhileListening(def *engine.Command, args [][]byte) engine.Error {
	name := def.Name
	if name == "pubsub" && notPubsub(args) != "" {
		return notPubsub(args)
	}
	if len(args) > 1 && slices.Contains([]string{"client", "command", "config", "pubsub", "script"}, name) {
		name += "|" + strings.ToLower(string(args[1][:min(len(args[1]), 128)]))
	}
	prefix := "ERR"
	if name == "exec" {
		prefix = "EXECABORT Transaction discarded because of:"
	}
	return engine.Errorf("%s Can't execute '%s': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context", prefix, name)
}

// subscribe serves SUBSCRIBE, PSUBSCRIBE and SSUBSCRIBE.
func subscribe(c *call) any {
	patterns, names := c.def.Name == "psubscribe", c.args[1:]
	prefix := prefixOf(c.def.Name == "ssubscribe")
	sources := make([]source, len(names))
	for i, name := range names { // if one is refused, so are all
		from, refused := c.sourceOf(append([]byte(prefix), name...), patterns)
		if refused != "" {
			return refused
		}
		defer from.feed.release()
		sources[i] = from
	}
	if slices.ContainsFunc(names, func(name []byte) bool { return sentinel.WantsEvents(c.port, name, patterns) }) {
		c.viewBy(c.watcher.Watch) // some libraries subscribe at all Sentinels, and ask only one
	}
	if c.listener == nil {
		c.listen()
	}
	for i, name := range names {
		if err := c.listener.add(prefix+string(name), patterns, sources[i]); err != nil {
			return engine.Error("ERR " + err.Error())
		}
		c.confirm(name)
	}
	return engine.Encoded(nil)
}

// add adds a subscription. It replaces one of the same name that was made in another namespace.
func (l *listener) add(name string, pattern bool, from source) error {
	if old, has := l.of(pattern)[name]; has && old.source == from {
		return nil
	}
	l.remove(name, pattern)
	if err := l.Subscribe(pubsub.Topic{Namespace: from.namespace, Name: name, Pattern: pattern}, from.label); err != nil {
		return err
	}
	if l.made++; !pattern && strings.HasPrefix(name, engine.ShardPrefix) {
		l.shards++
	}
	l.of(pattern)[name] = subscription{from, l.made}
	l.sources[from]++
	from.feed.hold()
	return nil
}

func (l *listener) remove(name string, pattern bool) {
	old, has := l.of(pattern)[name]
	if !has {
		return
	}
	l.Unsubscribe(pubsub.Topic{Namespace: old.namespace, Name: name, Pattern: pattern})
	if delete(l.of(pattern), name); !pattern && strings.HasPrefix(name, engine.ShardPrefix) {
		l.shards--
	}
	l.dropSource(old.source)
}

func (l *listener) dropSource(from source) {
	from.feed.release()
	if l.sources[from]--; l.sources[from] == 0 {
		delete(l.sources, from)
	}
}

// unsubscribe serves UNSUBSCRIBE, PUNSUBSCRIBE and SUNSUBSCRIBE.
func unsubscribe(c *call) any {
	patterns, names := c.def.Name == "punsubscribe", slices.Clip(c.args[1:])
	shards := c.def.Name == "sunsubscribe"
	if all := c.listener.of(patterns); len(names) == 0 {
		for _, name := range slices.SortedFunc(maps.Keys(all), func(a, b string) int { return cmp.Compare(all[a].number, all[b].number) }) {
			if short, isShard := strings.CutPrefix(name, engine.ShardPrefix); isShard == shards {
				names = append(names, []byte(short))
			}
		}
	}
	if len(names) == 0 {
		c.confirm(nil)
	}
	for _, name := range names {
		c.listener.remove(prefixOf(shards)+string(name), patterns)
		c.confirm(name)
	}
	c.push() // after the reply, the client may take a message for the reply to its next command
	return engine.Encoded(nil)
}

func (c *conn) unsubscribeAll() {
	for _, patterns := range []bool{false, true} {
		for name := range c.listener.of(patterns) {
			c.listener.remove(name, patterns)
		}
	}
}

// confirm answers for one name of a command that subscribes or unsubscribes.
func (c *call) confirm(name any) {
	n := c.listener.shardCount()
	if c.def.Name != "ssubscribe" && c.def.Name != "sunsubscribe" {
		n = c.listener.count() - n
	}
	c.reply = engine.AppendReply(c.reply, engine.Push{c.def.Name, name, n}, c.resp3)
}
