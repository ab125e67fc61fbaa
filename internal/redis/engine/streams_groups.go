package engine

import (
	"math"
	"strconv"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

func subcommand(args [][]byte) string { return strings.ToLower(string(args[1])) }

func (c *call) requireSubcommandSyntax(fits bool) {
	if !fits {
		refuse("ERR unknown subcommand or wrong number of arguments for '%.128s'. Try %s HELP.", c.args[1], strings.ToUpper(c.Name))
	}
}

// namedGroup returns the group of a subcommand.
func (c *call) namedGroup(s collection.Stream) *collection.Group {
	g := s.Group(c.args[3])
	if g == nil {
		refuse("NOGROUP No such consumer group '%s' for key name '%s'", c.args[3], c.args[2])
	}
	return g
}

// group returns the group of a command.
func (c *call) group() *collection.Group {
	g := c.stream(c.args[1]).Group(c.args[2])
	if g == nil {
		refuse("NOGROUP No such key '%s' or consumer group '%s'", c.args[1], c.args[2])
	}
	return g
}

func xgroup(c *call) any {
	verb := subcommand(c.args)
	read, creates := collection.Unknown, false
	for w := words(c.args[min(5, len(c.args)):]); len(w) > 0; {
		if verb == "create" && w.has("mkstream", 0) {
			creates = true
			continue
		}
		c.requireSubcommandSyntax(w.has("entriesread", 1))
		read = integer(w.next())
		require(read >= collection.Unknown, "ERR value for ENTRIESREAD must be positive or -1")
	}
	s, reply := c.stream(c.args[2]), any(true)
	require(creates || c.existed(s.Collection),
		"ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically.")
	switch {
	case verb == "create" || verb == "setid":
		c.positionGroup(s, verb == "create", read)
		reply = OK
	case verb == "destroy" && s.Group(c.args[3]) != nil:
		c.namedGroup(s).Destroy()
	case verb == "createconsumer" && !c.namedGroup(s).HasConsumer(c.args[4]):
		c.namedGroup(s).PutConsumer(collection.Consumer{Name: c.args[4], SeenAt: c.now()})
	case verb == "delconsumer" && c.namedGroup(s).HasConsumer(c.args[4]):
		reply = c.namedGroup(s).DeleteConsumer(c.args[4])
	default:
		return 0
	}
	c.save(s.Collection, "xgroup-"+verb)
	c.ready(s.Key())
	return reply
}

func (c *call) positionGroup(s collection.Stream, isNew bool, read int) {
	g := &collection.Group{Stream: s, Name: c.args[3]}
	if !isNew {
		g = c.namedGroup(s)
	}
	switch id := c.args[4]; {
	case string(id) == "$":
		g.Last = s.History().Last
	case !isNew && len(id) == 1:
		g.Last = firstID(id)
	default:
		g.Last = exactID(id)
	}
	require(!isNew || s.Group(g.Name) == nil, "BUSYGROUP Consumer Group name already exists")
	g.Read = min(read, s.History().Added)
	g.Put()
}

func xack(c *call) any {
	g := c.stream(c.args[1]).Group(c.args[2])
	if g == nil {
		return 0
	}
	return c.saveIf(countIf(topology.Convert(c.args[3:], exactID), g.Acknowledge), g.Stream.Collection, "")
}

func (c *call) idle(since int64) int { return int(max(c.now()-since, 0)) }

// idleFor reports whether a pending entry may be claimed. One that is released always may.
func (c *call) idleFor(p collection.Pending, millis int) bool {
	return p.Released || c.idle(p.DeliveredAt) >= millis
}

func (c *call) idleReply(p collection.Pending) int {
	if p.Released {
		return -1
	}
	return c.idle(p.DeliveredAt)
}

// oneMore counts a delivery. XNACK with FATAL sets the greatest count, which must not wrap around.
func oneMore(deliveries int) int { return min(deliveries, math.MaxInt-1) + 1 }

// seenPrecision is by how many milliseconds a consumer's time of its last attempt may lag. An attempt that finds nothing has only that
// time to write, so a consumer that polls in a tight loop causes few writes.
const seenPrecision = 100

// saveAttempt notes that a consumer has asked for entries, and whether it has got any to acknowledge. It creates the consumer if necessary.
// It saves the stream if that has changed, either by this or before.
func (c *call) saveAttempt(g *collection.Group, name []byte, active, changed bool) {
	consumer, known := g.Consumer(name)
	// The later tries of a blocked command are not attempts of its client. Their writes would also wake the other waiters, again and again.
	outdated := !c.program.Woken && c.idle(consumer.SeenAt) >= seenPrecision
	if known && !active && !changed && !outdated {
		return
	}
	consumer.SeenAt = c.now()
	if active {
		consumer.ActiveAt = c.now()
	}
	g.PutConsumer(consumer)
	if known {
		c.save(g.Stream.Collection, "")
	} else {
		c.save(g.Stream.Collection, "xgroup-createconsumer")
	}
}

func xpending(c *call) any {
	w, minIdle := words(c.args[3:]), 0
	if len(w) == 0 {
		return summarizePending(c.group())
	}
	if require(len(w) >= 3 && len(w) <= 6, ErrSyntax); w.has("idle", 1) {
		minIdle = integer(w.next())
		require(len(w) >= 3, ErrSyntax)
	}
	count, first, last, list := integer(w[2]), firstID(w[0]), lastID(w[1]), c.group().Pending()
	if len(w) > 3 {
		list = c.group().PendingOf(w[3])
	}
	var out []any
	for p := range list.Range(first, last, false) {
		if len(out) >= count {
			break
		}
		if c.idleFor(p, minIdle) {
			out = append(out, []any{p.ID.String(), p.Consumer, c.idleReply(p), p.Deliveries})
		}
	}
	return out
}

func summarizePending(g *collection.Group) any {
	end := func(reverse bool) any {
		for p := range g.Pending().Range(collection.ID{}, collection.MaxID, reverse) {
			return p.ID.String()
		}
		return nil
	}
	var owners []any
	for _, consumer := range g.Consumers() {
		if n := g.PendingOf(consumer.Name).Len(); n > 0 {
			owners = append(owners, []any{consumer.Name, strconv.Itoa(n)})
		}
	}
	if g.Pending().Len() == 0 {
		return []any{0, nil, nil, NullArray{}}
	}
	return []any{g.Pending().Len(), end(false), end(true), owners}
}

// claim is an XCLAIM or XAUTOCLAIM, with the replies for the entries that it has claimed, and for those that it has found deleted.
type claim struct {
	group   *collection.Group
	minIdle int
	at      int64
	// deliveries replaces the count of each entry, unless it is negative.
	deliveries       int
	force, justID    bool
	claimed, deleted []any
	// trimmed also claims entries that the stream no longer has. Only Kvasir has this option, for kvctl import.
	trimmed bool
}

func (c *call) claimArgument(text []byte, what string) int {
	return atLeast(math.MinInt, text, "ERR Invalid "+what+" argument for "+strings.ToUpper(c.Name))
}

func (c *call) claim(k *claim, id collection.ID) {
	p, pending := k.group.Find(id)
	entries := k.group.Stream.Range(id, id, 1, false)
	switch {
	case k.trimmed && k.force && k.justID && !pending:
	case entries == nil && k.group.Acknowledge(id):
		k.deleted = append(k.deleted, id.String())
		return
	case entries == nil, !pending && !k.force, pending && !c.idleFor(p, k.minIdle):
		return
	case !pending:
		p.Deliveries = 1
	}
	if k.justID {
		k.claimed = append(k.claimed, id.String())
	} else {
		k.claimed, p.Deliveries = append(k.claimed, entryReply(entries[0])), oneMore(p.Deliveries)
	}
	if k.deliveries >= 0 {
		p.Deliveries = k.deliveries
	}
	k.group.Assign(collection.Pending{ID: id, Consumer: c.args[3], DeliveredAt: k.at, Deliveries: p.Deliveries})
}

func xclaim(c *call) any {
	k, w := &claim{group: c.group(), minIdle: c.claimArgument(c.args[4], "min-idle-time"), at: c.now(), deliveries: -1}, words(c.args[5:])
	var ids []collection.ID
	for ; len(w) > 0; w.next() {
		id, valid := parseID(w[0], 0)
		if !valid {
			break
		}
		ids = append(ids, id)
	}
	last := c.claimOptions(k, w)
	for _, id := range ids {
		c.claim(k, id)
	}
	advances := last.Compare(k.group.Last) > 0
	if advances {
		k.group.Last = last
		k.group.Put()
	}
	c.saveAttempt(k.group, c.args[3], k.claimed != nil, advances || k.deleted != nil)
	return k.claimed
}

func (c *call) claimOptions(k *claim, w words) (last collection.ID) {
	for len(w) > 0 {
		switch {
		case w.has("force", 0):
			k.force = true
		case w.has("justid", 0):
			k.justID = true
		case w.has("trimmed", 0):
			k.trimmed = true
		case w.has("idle", 1):
			k.at = c.now() - int64(c.claimArgument(w.next(), "IDLE option"))
		case w.has("time", 1):
			k.at = int64(c.claimArgument(w.next(), "TIME option"))
		case w.has("retrycount", 1):
			k.deliveries = c.claimArgument(w.next(), "RETRYCOUNT option")
		case w.has("lastid", 1):
			last = exactID(w.next())
		default:
			refuse("ERR Unrecognized XCLAIM option '%s'", w[0])
		}
	}
	if k.at < 0 || k.at > c.now() {
		k.at = c.now()
	}
	return last
}

// claimAttempts is how many entries XAUTOCLAIM looks at for each that it may claim.
const claimAttempts = 10

func xautoclaim(c *call) any {
	k := &claim{minIdle: c.claimArgument(c.args[4], "min-idle-time"), at: c.now(), deliveries: -1}
	first, count := firstID(c.args[5]), 100
	for w := words(c.args[6:]); len(w) > 0; {
		if choice(w.next(), "count", "justid") == 0 {
			count = integerIn(w.next(), 1, math.MaxInt/16, "ERR COUNT must be > 0")
		} else {
			k.justID = true
		}
	}
	k.group = c.group()
	var next collection.ID
	for i, p := range k.group.Pending().From(first, claimAttempts*count+1) {
		if i == claimAttempts*count || len(k.claimed)+len(k.deleted) == count {
			next = p.ID
			break
		}
		c.claim(k, p.ID)
	}
	c.saveAttempt(k.group, c.args[3], k.claimed != nil, k.deleted != nil)
	return []any{next.String(), k.claimed, k.deleted}
}
