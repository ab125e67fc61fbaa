package migration

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// fillFieldExpiries adds the expiries to the fields of small hashes, and has those of large ones read with their fields.
// REQUIRES: the entries are of one store, and the small ones have their members.
func fillFieldExpiries(ctx context.Context, entries []*entry) error {
	hashes := slices.DeleteFunc(slices.Clone(entries), func(e *entry) bool { return e.kind != "hash" || e.refused != "" })
	if len(hashes) == 0 {
		return nil
	}
	s := hashes[0].in
	if server, isRedis := s.(*redisStore); isRedis && !server.mayHaveFieldExpiries() {
		return nil
	}
	for _, e := range hashes {
		e.fieldsMayExpire = true
	}
	small := slices.DeleteFunc(hashes, func(e *entry) bool { return !e.isSmall() })
	replies, err := s.run(ctx, topology.Convert(small, func(e *entry) command { return command{e.key, dump.AskExpiries(s.spell(e.key), e.members)} }))
	for i := 0; i < len(small) && err == nil; i++ {
		small[i].noteExpiries(replies[i])
	}
	return err
}

// mayHaveFieldExpiries reports false if INFO says that no field expires.
func (s *redisStore) mayHaveFieldExpiries() bool {
	return slices.ContainsFunc(s.conns, func(conn Conn) bool {
		spaces, err := Keyspaces(conn)
		return err != nil || slices.ContainsFunc(spaces, func(k Keyspace) bool { return k.ExpiringHashes > 0 })
	})
}

// noteExpiries takes the reply to dump.AskExpiries for a small hash.
func (e *entry) noteExpiries(reply any) {
	switch refusal, refused := reply.(dump.Refusal); {
	case !refused:
		e.members = dump.WithExpiries(e.members, reply)
		if len(e.members) == 0 {
			e.kind, e.expiresAt = absent, 0
		}
	case strings.HasPrefix(string(refusal), "WRONGTYPE"):
		e.refused = errChanged
	case strings.HasPrefix(string(refusal), "NOPERM"):
		e.refused = "it is not known whether fields of the hash expire: give the user +hpexpiretime or +info"
	case !dump.LacksExpiries(refusal):
		e.refused = refusal
	}
}

// withRealExpiries returns the fields of a hash with the expiries that the end of a follower will give them.
func (e *entry) withRealExpiries(members []dump.Member) []dump.Member {
	if _, own := e.in.(Namespace); !own || e.kind != "hash" {
		return members
	}
	return topology.Convert(members, func(m dump.Member) dump.Member {
		if at := m.FieldExpiry(); isDeferredField(at) {
			return dump.Member{m[0], m[1], strconv.FormatInt(at-fieldDeferral, 10)}
		}
		return m
	})
}
