package engine

import (
	"cmp"
	"slices"

	"golang.org/x/mod/semver"

	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

func xinfo(c *call) any {
	what, s := subcommand(c.args), c.existingStream(c.args[2])
	switch what {
	case "groups":
		return each(s.Groups(), func(g *collection.Group) any {
			return append(Map{"name", g.Name, "consumers", len(g.Consumers()), "pending", g.Pending().Len()}, progressOf(g)...)
		})
	case "consumers":
		g := c.namedGroup(s)
		return each(g.Consumers(), func(k collection.Consumer) any {
			inactive := -1
			if k.ActiveAt != 0 {
				inactive = c.idle(k.ActiveAt)
			}
			return Map{"name", k.Name, "pending", g.PendingOf(k.Name).Len(), "idle", c.idle(k.SeenAt), "inactive", inactive}
		})
	}
	return c.describeStream(s, c.args[3:])
}

func progressOf(g *collection.Group) Map {
	return Map{"last-delivered-id", g.Last.String(), "entries-read", orNull(g.Read, g.Read != collection.Unknown), "lag", orNull(g.Lag())}
}

func (c *call) describeStream(s collection.Stream, w words) Map {
	h := s.History()
	entries := func(count int, reverse bool) []any {
		return each(s.Range(collection.ID{}, collection.MaxID, count, reverse), entryReply)
	}
	blocks := (s.Len() + trimBlock - 1) / trimBlock // there is no radix tree, but clients expect its size
	out := Map{
		"length", s.Len(), "radix-tree-keys", blocks, "radix-tree-nodes", blocks,
		"last-generated-id", h.Last.String(), "max-deleted-entry-id", h.MaxDeleted.String(), "entries-added", h.Added, "recorded-first-entry-id", s.First().String(),
	}
	// Libraries from before Redis 8.6 fail on fields that they do not know.
	if p := s.Producers(c.now()); p.ProducerStats != collection.DefaultProducerStats || semver.Compare("v"+c.Versions.Redis, "v8.6") >= 0 {
		producers, messages := p.Count()
		out = append(out, "idmp-duration", p.DurationSeconds, "idmp-maxsize", p.MaxMessages,
			"pids-tracked", producers, "iids-tracked", messages, "iids-added", p.Added, "iids-duplicates", p.Duplicates)
	}
	if len(w) == 0 {
		return append(out, "groups", len(s.Groups()), "first-entry", append(entries(1, false), nil)[0], "last-entry", append(entries(1, true), nil)[0])
	}
	count := 10
	if c.requireSubcommandSyntax(w.has("full", 0) && (len(w) == 0 || len(w) == 2 && w.has("count", 1))); len(w) > 0 && integer(w[0]) >= 0 {
		count = integer(w[0])
	}
	return append(out, "entries", entries(count, false), "groups", each(s.Groups(), func(g *collection.Group) any { return describeGroup(g, count) }))
}

func describeGroup(g *collection.Group, count int) Map {
	pending := each(g.Pending().From(collection.ID{}, count), func(p collection.Pending) any { return []any{p.ID.String(), p.Consumer, p.DeliveredAt, p.Deliveries} })
	consumers := each(g.Consumers(), func(k collection.Consumer) any {
		own := g.PendingOf(k.Name)
		pending := each(own.From(collection.ID{}, count), func(p collection.Pending) any { return []any{p.ID.String(), p.DeliveredAt, p.Deliveries} })
		return Map{"name", k.Name, "seen-time", k.SeenAt, "active-time", cmp.Or(k.ActiveAt, -1), "pel-count", own.Len(), "pending", pending}
	})
	return slices.Concat(Map{"name", g.Name}, progressOf(g), Map{"pel-count", g.Pending().Len(), "pending", pending, "consumers", consumers})
}
