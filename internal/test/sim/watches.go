package sim

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// feeds reports whether some namespaces of a run have a feed. The others show that nothing depends on one.
func (c RunConfig) feeds() bool { return c.Seed%3 != 1 }

// linearFeed is how long the conditional namespace keeps changes. The others keep them so briefly that consumers fall out.
const linearFeed = time.Hour

// watchers are consumers that stop and resume, and apply what they are told to a copy.
type watchers struct {
	r         *run
	cancel    context.CancelFunc
	running   sync.WaitGroup
	consumers []*consumer
	// steady is closed when they are to stop no more.
	steady chan struct{}
}

// consumer is a program that keeps a copy of a namespace, with its token.
type consumer struct {
	*watchers
	namespace string
	inOrder   bool
	mu        sync.Mutex
	copy      map[string]client.Change
	token     []byte
	// mark is the last watermark, newest the latest time of a change, and last that of the last one in order since the watch began.
	mark, newest, last uint64
	// listed has what a list has named so far.
	listed map[string]client.Change
	// told has the versions of each key, with the watermark before they came. skipped has the times that lists have replaced.
	told    map[string][]toldVersion
	skipped [][2]uint64
	// expiries is nil unless the consumer asks for them.
	expiries *toldExpiries
	// sleeps makes it pause only once, for so long that expired values are collected.
	sleeps bool
}

type toldVersion struct {
	client.Version
	after uint64
	late  bool
}

func (c *consumer) String() string {
	return "the consumer of " + c.namespace + map[bool]string{true: " in order"}[c.inOrder] + map[bool]string{true: " with expiries"}[c.expiries != nil] +
		map[bool]string{true: " that sleeps"}[c.sleeps]
}

func (r *run) startWatchers() *watchers {
	ctx, cancel := context.WithCancel(context.Background())
	ws := &watchers{r: r, cancel: cancel, steady: make(chan struct{})}
	if !r.cfg.feeds() {
		return ws
	}
	spaces := r.spaces()
	other := spaces[1+int(r.cfg.Seed/3)%(len(spaces)-1)].Name
	for _, name := range []string{spaces[0].Name, other} {
		set := &adminv1.UpdateNamespaceRequest{Name: name, Settings: &adminv1.NamespaceSettings{FeedMs: new(uint64(time.Minute.Milliseconds()))}}
		if _, err := within(10*time.Second, r.controls["node1"].UpdateNamespace, set); err != nil {
			r.t.Fatalf("turn on the feed of %s: %v", name, err)
		}
	}
	for i, name := range []string{spaces[0].Name, spaces[0].Name, other, linearSpace, linearSpace, spaces[0].Name, linearSpace, linearSpace, linearSpace} {
		c := &consumer{watchers: ws, namespace: name, inOrder: i%3 == 0, copy: map[string]client.Change{}, told: map[string][]toldVersion{}}
		if i >= 5 {
			c.inOrder, c.expiries, c.sleeps = i != 7, newToldExpiries(), i == 8
		}
		ws.consumers = append(ws.consumers, c)
		library, rng := r.w.Client(client.WithNamespace(name)), r.w.stream(fmt.Sprint("consumer", i))
		ws.running.Go(func() {
			defer library.Close()
			c.run(ctx, library, rng)
		})
	}
	return ws
}

func (c *consumer) run(ctx context.Context, library *client.Client, rng *rand.Rand) {
	for ctx.Err() == nil {
		opts := []client.CallOption{client.From(c.token), client.FromStart()}
		if c.last, c.listed = 0, nil; c.inOrder {
			opts = append(opts, client.InOrder())
		}
		if c.expiries != nil {
			opts = append(opts, expiriesOption(c.inOrder))
		}
		end, previous := time.Now().Add(time.Duration(rng.ExpFloat64()*float64(40*time.Second))), uint64(0)
		if c.sleeps {
			end = time.Now().Add(sleepsAfter)
		}
		for change, err := range library.Watch(ctx, client.Range{}, opts...) {
			if err != nil {
				c.r.history.Note("%s: %v", c, err)
				break
			}
			if time.Now().After(end) && !isClosed(c.steady) && change.Timestamp != previous { // not within a transaction
				break
			}
			c.apply(change)
			previous = change.Timestamp
		}
		c.r.count(c.r.report.Linear, "watch resumed")
		rest := []time.Duration{0, time.Second, 10 * time.Second, 30 * time.Second, 100 * time.Second}[rng.IntN(5)]
		if c.sleeps {
			rest = linearFeed
		}
		select {
		case <-ctx.Done():
		case <-c.steady:
			time.Sleep(time.Second)
		case <-time.After(rest):
		}
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func (c *consumer) apply(change client.Change) {
	c.mu.Lock()
	defer c.mu.Unlock()
	key := string(change.Key)
	c.expiries.note(change, c.mark, c.listed != nil)
	switch {
	case change.Kind == client.Expired:
		c.r.count(c.r.report.Linear, "expiry watched")
	case change.Kind == client.Listing:
		c.listed = map[string]client.Change{}
	case change.Kind == client.Listed:
		c.r.history.Note("%s has listed %d keys", c, len(c.listed))
		c.r.count(c.r.report.Linear, "watch listed")
		c.copy, c.listed, c.last = c.listed, nil, 0
		c.skipped, c.newest = append(c.skipped, [2]uint64{c.mark, 0}), uint64(time.Now().Add(time.Second).UnixMilli())<<16
	case change.Kind == client.Watermark:
		c.token, c.mark = change.Token, max(c.mark, change.Timestamp)
		if n := len(c.skipped); n > 0 && c.skipped[n-1][1] == 0 {
			c.skipped[n-1][1] = c.newest // a log that began shortly before the list lacks what the list has
		}
		c.audit(change.Timestamp)
	case c.listed != nil:
		c.listed[key] = change
	default:
		if c.audit(change.Timestamp - 1); c.inOrder && skippedWrite(c.copy, change) != "" {
			c.r.history.violate(invariant.WatchMissesNothing, "%s %s", c, skippedWrite(c.copy, change))
		}
		if c.inOrder && !change.Late {
			if change.Timestamp < c.last && !c.wasTold(change) {
				c.r.history.violate(invariant.WatchMissesNothing, "%s is told version %s of %s after a later change", c, change.Version, key)
			}
			c.last = max(c.last, change.Timestamp)
		}
		if change.Late {
			c.r.history.Note("%s is told version %s of %s late", c, change.Version, key)
			c.r.count(c.r.report.Linear, "watch told late")
		}
		c.told[key], c.newest = append(c.told[key], toldVersion{change.Version, c.mark, change.Late}), max(c.newest, change.Timestamp)
		if change.Version.Compare(c.copy[key].Version) >= 0 {
			c.copy[key] = change
		}
	}
}

func (c *consumer) wasTold(change client.Change) bool {
	return slices.ContainsFunc(c.told[string(change.Key)], func(t toldVersion) bool { return t.Version == change.Version })
}

// audit checks that the copy has all of each transaction or nothing, once all changes up to a time have come.
func (c *consumer) audit(upTo uint64) {
	if c.namespace != linearSpace || !c.inOrder || c.newest > upTo {
		return
	}
	c.r.count(c.r.report.Linear, "copy audited at a timestamp")
	if torn := c.r.cfg.tornTransaction(c.copy); torn != "" {
		c.r.history.violate(invariant.WatchMissesNothing, "at %s %s %s", client.Version{Timestamp: upTo}, c, torn)
	}
}

// acknowledged is a write that a majority has acknowledged.
type acknowledged struct {
	Place
	version client.Version
	// retried is set if a later attempt was acknowledged, perhaps long after the version was made.
	retried bool
	// decidedBy is the time of the acknowledgement of a conditional write. The round that has decided it may be that late.
	decidedBy uint64
}

// last waits until the copies equal the store, and checks that no watermark has passed a write that was not told.
func (ws *watchers) last(c *client.Client, l *linear) {
	close(ws.steady)
	l.mu.Lock()
	writes := slices.Clone(l.mu.writes)
	l.mu.Unlock()
	ws.r.history.mu.Lock()
	for _, op := range ws.r.history.mu.ops {
		if (op.Kind == OpPut || op.Kind == OpDelete || op.Kind == OpExpire) && op.Outcome == OK && 2*op.Receipt.Needed > op.Receipt.N {
			writes = append(writes, acknowledged{Place: op.Place, version: op.Receipt.Version})
		}
	}
	ws.r.history.mu.Unlock()
	since := uint64(time.Now().UnixMilli()) << 16
	for _, consumer := range ws.consumers {
		difference := consumer.difference(c, since)
		// With the smallest pages and room for 30 expiries, a watch needs as long to catch up as the load has lasted, or longer.
		for waited := time.Duration(0); difference != "" && waited < settleFor; waited += 3 * time.Second {
			time.Sleep(3 * time.Second)
			difference = consumer.difference(c, since)
		}
		if difference != "" {
			ws.r.history.violate(invariant.WatchMissesNothing, "in the end %s %s", consumer, difference)
		}
		consumer.check(writes)
	}
	for _, consumer := range ws.consumers {
		ws.checkExpiries(consumer, func(w client.Change) bool { return l.mayHaveFailed(w, writes) })
	}
}

// difference describes a key of which the copy differs from the store, or returns "".
func (c *consumer) difference(library *client.Client, since uint64) string {
	stored := map[string]client.Record{}
	for rec, err := range library.Scan(context.Background(), client.Range{}, client.Namespace(c.namespace), client.R("all")) {
		if err != nil {
			return "cannot be compared: " + err.Error()
		}
		stored[string(rec.Key)] = rec
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mark < since {
		return fmt.Sprint("has the old watermark ", client.Version{Timestamp: c.mark})
	}
	for _, key := range slices.Concat(slices.Sorted(maps.Keys(stored)), slices.Sorted(maps.Keys(c.copy))) {
		has, rec := c.copy[key], stored[key]
		live := has.Kind == client.Stored && (has.ExpiresAt.IsZero() || has.ExpiresAt.After(time.Now()))
		if live != (rec.Key != nil) || live && (has.Version != rec.Version || string(has.Value) != string(rec.Value) || !has.ExpiresAt.Equal(rec.ExpiresAt)) {
			return fmt.Sprintf("has %s version %s of %s until %s, and the store version %s until %s", has.Kind, has.Version, key, has.ExpiresAt, rec.Version, rec.ExpiresAt)
		}
	}
	return ""
}

// check checks that each write was told before a watermark passed it. As it happens, a later one of its key will do.
// A conditional write keeps its version if only a later round decides it, and may then be told late. A later one that is told in
// its place has to precede the watermark of that round.
func (c *consumer) check(writes []acknowledged) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, w := range writes {
		at := max(w.version.Timestamp, w.version.Changed<<16)
		if w.Namespace != c.namespace || at > c.mark || slices.ContainsFunc(c.skipped, func(s [2]uint64) bool { return at > s[0] && at <= s[1] }) {
			continue
		}
		c.r.count(c.r.report.Linear, "write watched")
		if !slices.ContainsFunc(c.told[w.Key], func(t toldVersion) bool {
			return (t.after < at || w.retried && !c.inOrder || t.late && c.namespace == linearSpace) && t.Version == w.version ||
				!c.inOrder && (t.after < max(at, w.decidedBy) || w.retried) && t.Compare(w.version) > 0
		}) {
			c.r.history.violate(invariant.WatchMissesNothing, "%s was not told version %s of %s before a watermark passed it (told at all: %t)",
				c, w.version, w.Key, c.wasTold(client.Change{Key: []byte(w.Key), Version: w.version}))
			return
		}
	}
}

// end stops the consumers.
func (ws *watchers) end() {
	ws.cancel()
	ws.running.Wait()
}
