package redis

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/cluster"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/keyspace"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/pubsub"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/redis/glob"
)

// The channels for events begin with one of these, followed by the database, "__:", and the key or the event.
const (
	byKey   = "__keyspace@"
	byEvent = "__keyevent@"
)

// feedStartTimeout is how long a subscription waits for its feed to begin.
const feedStartTimeout = 5 * time.Second

// anyDatabase is the label of a pattern for the events of all databases of the home.
const anyDatabase = "*"

// namedDatabase finds the database in a channel or pattern for events, unless it has a wildcard there.
var namedDatabase = regexp.MustCompile(`^__key[^@:]*@([^*?\[\\:]+?)__([:*]|$)`)

// eventsFor says which events a channel or pattern is for. named is the one that it names, or else selected, and "" if it is
// not for events. A pattern such as * is not, or each subscriber to all messages would make its node follow the feed.
func eventsFor(name []byte, pattern bool, selected string) (named string, expired bool) {
	begin := string(name)
	if pattern {
		begin = string(glob.Literal(name))
	}
	mayBegin := func(with string) bool {
		return strings.HasPrefix(begin, with) || pattern && len(begin) >= len("__key") && strings.HasPrefix(with, begin)
	}
	if !mayBegin(byKey) && !mayBegin(byEvent) {
		return "", false
	}
	named = selected
	if found := namedDatabase.FindSubmatch(name); found != nil {
		named = string(found[1])
	}
	return named, mayBegin(byKey) || slices.ContainsFunc([]string{"expired", "hexpired"}, func(event string) bool {
		channel := []byte(byEvent + named + "__:" + event)
		return bytes.Equal(name, channel) || pattern && glob.Matches(name, channel)
	})
}

// sourceOf returns the source for a channel or pattern, or else the reply. The caller must leave the source's feed.
func (c *call) sourceOf(name []byte, pattern bool) (source, engine.Error) {
	label, expired := eventsFor(name, pattern, cmp.Or(c.chosen, fmt.Sprint(c.database.Index())))
	namespace := cmp.Or(label, c.chosen, "0")
	_, home := c.databaseNamed(namespace)
	if home {
		if label != "" && pattern && !namedDatabase.Match(name) {
			label = anyDatabase
		}
		namespace, _ = c.caller.Home(c.cfg.Topology())
	} else if aliased := namespaceOf(c.cfg.Topology(), namespace); c.caller.Uses(c.cfg.Topology(), aliased) { // a refusal would name it
		namespace = aliased
	}
	ns, refused := c.channelsOf(namespace, "Subscribe", name, topology.Read)
	switch {
	case ns == nil:
		return source{}, refused
	case label == "":
		return source{namespace: ns.Lineage(), name: ns.Name, home: home}, ""
	case !ns.Feed.On():
		return source{}, engine.Error("ERR " + c.noFeedIn(ns.Name))
	case c.db() == nil:
		return source{}, errLoading
	}
	if c.atClusterPort() {
		c.slotMaps.Map(c.ctx, ns.Name) // the feed only filters events for a namespace that has a map
		label = clusterLabel + label
	}
	f := c.acquireFeed(ns, expired)
	select {
	case <-f.Begun():
		return source{ns.Lineage(), ns.Name, home, label, f}, ""
	case <-f.ctx.Done():
		refused = errorReply(context.Cause(f.ctx))
	case <-time.After(feedStartTimeout):
		refused = engine.Errorf("TRYAGAIN the feed of namespace %s has not begun within %s: see kvctl health", ns.Name, feedStartTimeout)
	}
	f.release()
	return source{}, refused
}

func noFeed(namespace string) string {
	return fmt.Sprintf("namespace %s has no keyspace events, because it has no feed: an operator can turn it on with kvctl namespace set %[1]s --feed 1h", namespace)
}

// noFeedIn is noFeed for a command, which may be sent again in the playground.
func (c *call) noFeedIn(namespace string) string {
	t := c.cfg.Topology()
	if ns := c.playground(t); ns != nil && ns.Feed.On() && namespace == topology.DefaultNamespace {
		return fmt.Sprintf("%s. Namespace %s has events, as database %s", noFeed(namespace), ns.Name, databaseOf(t, ns.Name))
	}
	return noFeed(namespace)
}

// feeds are those that this node follows, by the identifiers of their namespaces. Events do not travel between hubs: each node
// follows a feed itself, while it has subscribers for it.
type feeds struct {
	mu sync.Mutex
	of map[uint32]*feed
}

type feed struct {
	*keyspace.Notifier
	all           *feeds
	id, lineage   uint32
	namespace     string
	clusterEvents *cluster.EventFilter
	// ctx ends with the feed, and its cause says why.
	ctx   context.Context
	end   context.CancelCauseFunc
	users int // guarded by the lock of all
}

// acquireFeed returns the feed of a namespace, which must be released. expired says that it has to have that event.
func (s *Server) acquireFeed(ns *topology.Namespace, expired bool) *feed {
	all := &s.feeds
	all.mu.Lock()
	defer all.mu.Unlock()
	if f := all.of[ns.ID]; f != nil && f.ended(ns) == nil {
		f.users++
		if expired {
			f.EnableExpired()
		}
		return f
	}
	f := &feed{all: all, id: ns.ID, lineage: ns.Lineage(), namespace: ns.Name, users: 1}
	f.clusterEvents = s.newClusterEvents(f)
	f.ctx, f.end = context.WithCancelCause(s.work)
	if old := all.of[ns.ID]; old != nil {
		old.end(old.ended(ns)) // or subscribers would get each event from both
	}
	all.of[ns.ID] = f
	f.Notifier = keyspace.New(keyspace.Config{
		Cluster: s.cfg.Client(), Namespace: ns.Name, Collections: ns.HasHeads(),
		Emit: func(event string, stored []byte) {
			if n, key, ok := database.Number(0).Within(ns).Split(stored); ok {
				s.tracked.Changed(ns.ID, stored, key)
				key = bytes.Clone(key) // it is part of a large response
				f.notify(s.cfg.Hub, "", event, n, key)
				f.clusterEvents.Offer(cluster.Event{Name: event, Database: n, Key: key, Slot: partition.SlotOf(stored)}, time.Now())
			}
		},
		Missed: func() { s.tracked.AnyChanged(ns.ID) },
	})
	if expired {
		f.EnableExpired()
	}
	s.conns.Go(func() {
		f.end(refusal("the feed of namespace %s has ended, so events may be missing: %v", f.namespace, f.Run(f.ctx)))
	})
	return f
}

// notify delivers an event under all names that a namespace can have. Each subscription has one of them as its label, behind
// the prefix of its port.
func (f *feed) notify(hub *pubsub.Hub, labelPrefix, event string, n int, key []byte) {
	if f.ctx.Err() != nil {
		return
	}
	send := func(name, label string) {
		hub.Notify(&pubsub.Message{NamespaceId: f.lineage, Channel: append([]byte(byKey+name+"__:"), key...), Payload: []byte(event)}, labelPrefix+label)
		hub.Notify(&pubsub.Message{NamespaceId: f.lineage, Channel: []byte(byEvent + name + "__:" + event), Payload: key}, labelPrefix+label)
	}
	names := []string{strconv.Itoa(n)}
	if send(names[0], anyDatabase); n == 0 {
		names = append(names, f.namespace)
	}
	if f.namespace == topology.PlaygroundNamespace && n == 0 {
		names = append(names, topology.PlaygroundDatabase)
	}
	for _, name := range slices.Compact(names) {
		send(name, name)
	}
}

// ended returns why the feed has no further events of its namespace, or nil.
func (f *feed) ended(ns *topology.Namespace) error {
	switch {
	case !ns.Feed.On():
		return refusal("%s", noFeed(ns.Name))
	case ns.Name != f.namespace: // the watch goes by the name, which may be that of another namespace by now
		return refusal("the subscription has ended, because namespace %s was renamed", f.namespace)
	}
	return context.Cause(f.ctx)
}

// hold adds a user to a feed that has one. Like leave, it does nothing if the feed is nil.
func (f *feed) hold() {
	if f != nil {
		f.all.mu.Lock()
		defer f.all.mu.Unlock()
		f.users++
	}
}

func (f *feed) release() {
	if f == nil {
		return
	}
	f.all.mu.Lock()
	defer f.all.mu.Unlock()
	if f.users--; f.users == 0 {
		if f.end(nil); f.all.of[f.id] == f {
			delete(f.all.of, f.id)
		}
	}
}

// eventsSetting chooses the events in Redis. Here all of them are on if the namespace has a feed. A value that one node
// remembered would be of no use, because libraries set it on one connection and subscribe on another.
const eventsSetting = "notify-keyspace-events"

func (c *call) eventsValue() string {
	if ns := c.cfg.Topology().Namespace(c.namespace); ns != nil && ns.Feed.On() {
		return "AKE"
	}
	return ""
}

// setEvents serves CONFIG SET of eventsSetting. It changes nothing, and refuses what asks for events that will not come.
func (c *call) setEvents(flags string) any {
	const classes, failed = "Ag$lshzxeKEtmdn", "ERR CONFIG SET failed (possibly related to argument '" + eventsSetting + "') - "
	switch {
	case strings.Trim(flags, classes) != "":
		return engine.Error(failed + "Invalid event class character. Use '" + classes + "'.")
	case strings.ContainsAny(flags, "KE") && c.eventsValue() == "":
		return engine.Error(failed + c.noFeedIn(c.namespace))
	case strings.ContainsAny(flags, "KE") && strings.ContainsAny(flags, "mn"):
		return engine.Error(failed + "Kvasir has no events for key misses and new keys: leave out m and n")
	default:
		return engine.OK
	}
}
