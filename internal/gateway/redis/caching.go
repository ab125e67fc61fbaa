package redis

import (
	"cmp"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/tracking"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// This file serves CLIENT TRACKING. Invalidations come from the feed, so they cover the writes through all nodes and ports.

// tracker is what a connection has while tracking is on.
type tracker struct {
	*tracking.Client
	trackingMode
	// to gets the invalidations. It is another connection's after REDIRECT.
	to       *tracking.Mailbox
	redirect int64
	noLoop   bool
	prefixes []string
	// sources are the feeds that it depends on, by namespace.
	sources map[uint32]source
}

// trackingMode cannot change while tracking is on. With optOut, all keys are tracked: an invalidation too many does no harm.
type trackingMode struct{ broadcast, optIn, optOut bool }

// maxPrefixes bounds the time that a change takes for a client.
const maxPrefixes = 1000

// trackingOptions reads those of CLIENT TRACKING ON.
func trackingOptions(words [][]byte) (t *tracker, _ engine.Error) {
	t = &tracker{sources: map[uint32]source{}}
	for ; len(words) > 0; words = words[1:] {
		option := strings.ToLower(string(words[0]))
		switch flag := map[string]*bool{"bcast": &t.broadcast, "optin": &t.optIn, "optout": &t.optOut, "noloop": &t.noLoop}[option]; {
		case flag != nil:
			*flag = true
		case option == "prefix" && len(words) > 1 && len(words[1]) <= topology.MaxKeyBytes:
			t.prefixes, words = append(t.prefixes, string(words[1])), words[1:]
		case option == "redirect" && len(words) > 1:
			id, ok := engine.Integer(words[1])
			if t.redirect, words = id, words[1:]; !ok {
				return nil, errNotAnInteger
			}
		default:
			return nil, errSyntax
		}
	}
	switch {
	case t.prefixes != nil && !t.broadcast:
		return nil, "ERR PREFIX option requires BCAST mode to be enabled"
	case t.broadcast && (t.optIn || t.optOut):
		return nil, "ERR OPTIN and OPTOUT are not compatible with BCAST"
	case t.optIn && t.optOut:
		return nil, "ERR You can't use both OPTIN and OPTOUT"
	case t.broadcast && t.prefixes == nil:
		t.prefixes = []string{""}
	}
	return t, ""
}

func (c *call) setTracking() any {
	t, refused := trackingOptions(c.args[3:])
	on := strings.EqualFold(string(c.args[2]), "on")
	switch {
	case refused != "":
		return refused
	case strings.EqualFold(string(c.args[2]), "off"):
		c.stopTracking()
		return engine.OK
	case !on:
		return errSyntax
	}
	if t.to = c.mailbox; t.redirect != 0 {
		to := c.find(t.redirect)
		if to == nil || to.state.Load().User != c.caller.Who().User {
			return engine.Error("ERR The client ID you want redirect to does not exist at this node: both connections need the same node and user")
		} else if s := to.state.Load(); s.Protocol == 3 && s.Channels == 0 {
			return engine.Error("ERR the client to redirect to must first subscribe to " + invalidations)
		}
		t.to = to.mailbox
	}
	if old := c.tracker; old != nil {
		if old.trackingMode != t.trackingMode || old.redirect != t.redirect {
			return engine.Error("ERR You can't switch the mode of tracking before disabling it for this client, and then re-enabling it with a different mode.")
		}
		t.Client, t.sources, t.prefixes = old.Client, old.sources, slices.Concat(old.prefixes, t.prefixes)
	}
	if len(t.prefixes) > maxPrefixes {
		return engine.Errorf("ERR a client can track at most %d prefixes", maxPrefixes)
	}
	if c.listener == nil {
		c.listen()
	}
	var from source
	if t.broadcast {
		if from, refused = c.follow(t); refused != "" {
			return refused
		}
	}
	if c.tracker = t; t.Client == nil {
		t.Client = c.tracked.Join(t.to)
	}
	if t.broadcast {
		t.Broadcast(from.namespace, t.prefixes)
	}
	return engine.OK
}

// follow makes the connection depend on the feed of its namespace. If that ends, so does the connection, and the client empties its cache.
func (c *call) follow(t *tracker) (source, engine.Error) {
	if ns := c.cfg.Topology().Namespace(c.namespace); ns != nil && t.sources[ns.ID].feed != nil {
		return t.sources[ns.ID], ""
	}
	from, refused := c.sourceOf([]byte(byKey+cmp.Or(c.chosen, "0")+"__:"), false)
	if refused == "" {
		t.sources[from.namespace] = from
		c.listener.sources[from]++
	}
	return from, refused
}

func (c *conn) stopTracking() {
	if t := c.tracker; t != nil {
		t.Leave()
		for _, from := range t.sources {
			c.listener.dropSource(from)
		}
		c.tracker = nil
	}
}

// track notes the keys that some commands are about to read. Without a feed, nobody would tell of their changes, so they are invalid at once.
// So are those of a conditional standby: its reads may come from a snapshot that is older than the last invalidation.
func (c *conn) track(commands [][][]byte) {
	t := c.tracker
	if t == nil || t.optIn && !c.caching || c.caller == nil {
		return
	}
	ns := c.cfg.Topology().Namespace(c.namespace)
	trailsFeed := ns != nil && ns.HasStandbyView()
	if t.broadcast && !trailsFeed {
		return
	}
	for _, args := range commands {
		def := engine.Find(args)
		if def == nil || !def.Fits(args) || def.TraitsOf(args).Has(engine.Writes) && !def.Has(engine.Script) {
			continue
		}
		keys := def.Keys(args)
		if len(keys) == 0 {
			continue
		}
		from, refused := (&call{conn: c}).follow(t)
		for _, key := range keys {
			if refused == "" && !trailsFeed {
				t.Reads(from.namespace, c.database, key)
			} else {
				t.to.Add(string(key))
			}
		}
	}
}

// invalidateWritten lets the clients of this node see a write before the feed has it.
func (c *conn) invalidateWritten(keys [][]byte) {
	if c.tracked.Clients() == 0 {
		return
	}
	var except *tracking.Client
	if c.tracker != nil && c.tracker.noLoop {
		except = c.tracker.Client
	}
	if ns := c.cfg.Topology().Namespace(c.namespace); ns != nil {
		for _, key := range keys {
			c.tracked.Written(ns.ID, key, except)
		}
	}
}

// invalidations is the channel for them in RESP2.
const invalidations = "__redis__:invalidate"

// pushInvalidations sends those that wait.
// REQUIRES: the replies to all reads so far have been sent. A client would keep a value that follows its invalidation.
func (c *conn) pushInvalidations() error {
	if c.queue != nil && len(c.queue.commands) > 0 || c.listener == nil {
		return nil
	}
	keys, all := c.mailbox.Take()
	var which any = keys
	if all {
		which = engine.NullArray{}
	}
	switch {
	case keys == nil && !all:
		return nil
	case c.resp3:
		c.send(engine.Push{"invalidate", which})
	case c.onlyListens():
		c.send(engine.Push{"message", invalidations, which})
	}
	return c.flush()
}

func (c *call) setCaching() any {
	yes := strings.EqualFold(string(c.args[2]), "yes")
	switch t := c.tracker; {
	case t == nil:
		return engine.Error("ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled")
	case !yes && !strings.EqualFold(string(c.args[2]), "no"):
		return errSyntax
	case yes && !t.optIn:
		return engine.Error("ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.")
	case !yes && !t.optOut:
		return engine.Error("ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.")
	}
	c.caching = yes
	return engine.OK
}

// redirection is the reply to CLIENT GETREDIR.
func (c *conn) redirection() int64 {
	if c.tracker == nil {
		return -1
	}
	return c.tracker.redirect
}

func (c *conn) trackingInfo() any {
	flags, prefixes := engine.Set{[]byte("off")}, [][]byte{}
	if t := c.tracker; t != nil {
		flags = nil
		for i, set := range []bool{true, t.broadcast, t.optIn, t.optOut, c.caching, t.noLoop} {
			if set {
				flags = append(flags, []byte([]string{"on", "bcast", "optin", "optout", "caching-yes", "noloop"}[i]))
			}
		}
		prefixes = topology.Convert(t.prefixes, func(prefix string) []byte { return []byte(prefix) })
	}
	return engine.Map{"flags", flags, "redirect", c.redirection(), "prefixes", prefixes}
}
