package migration

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/rdb"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// noteFieldExpiries sets lacks of the hashes of a Redis whose fields expire, as they can since Redis 7.4 and Valkey 9.
// REQUIRES: the entries are of one store, and the small ones have their members.
func noteFieldExpiries(ctx context.Context, entries []*entry) error {
	hashes := slices.DeleteFunc(slices.Clone(entries), func(e *entry) bool { return e.kind != "hash" || e.refused != "" })
	if len(hashes) == 0 {
		return nil
	}
	s, isRedis := hashes[0].in.(*redisStore)
	if !isRedis || !s.mayHaveFieldExpiries() {
		return nil
	}
	var small []*entry
	for _, e := range hashes {
		if e.isSmall() {
			small = append(small, e)
		} else if err := e.noteFieldExpiriesByPieces(ctx); err != nil {
			return err
		}
	}
	replies, err := s.run(ctx, topology.Convert(small, func(e *entry) command { return e.askExpiries(e.members) }))
	for i, reply := range replies {
		small[i].noteExpiries(reply)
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

func (e *entry) noteFieldExpiriesByPieces(ctx context.Context) error {
	for members, err := range e.pieces(ctx) {
		if _, refused := err.(dump.Refusal); refused { // reading the members reports that
			return nil
		} else if err != nil {
			return err
		}
		replies, err := e.in.run(ctx, []command{e.askExpiries(members)})
		if err != nil || e.noteExpiries(replies[0]) {
			return err
		}
	}
	return nil
}

func (e *entry) askExpiries(members []dump.Member) command {
	fields := topology.Convert(members, func(m dump.Member) string { return m[0] })
	return commandFor(e.in, e.key, "hpexpiretime", append([]string{"fields", strconv.Itoa(len(fields))}, fields...)...)
}

// noteExpiries takes a reply to askExpiries, and reports whether that decides for the whole hash.
func (e *entry) noteExpiries(reply any) (decided bool) {
	refusal, refused := reply.(dump.Refusal)
	times, _ := reply.([]any)
	switch {
	case strings.HasPrefix(string(refusal), "WRONGTYPE"):
		e.refused = errChanged
	case strings.HasPrefix(string(refusal), "NOPERM"):
		e.refused = "it is not known whether fields of the hash expire: give the user +hpexpiretime or +info"
	case slices.ContainsFunc(times, isTime):
		e.lacks = rdb.FieldsExpire
	}
	return refused || e.lacks != "" // an older server refuses the command
}

func isTime(reply any) bool {
	at, is := reply.(int64)
	return is && at >= 0
}
