package migration

import (
	"context"
	"time"

	"github.com/kvasirdb/kvasir/internal/redis/rdb"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// noteVersions asks the primaries which commands they can be sent.
func (s *redisStore) noteVersions(ctx context.Context) error {
	err := s.open(ctx)
	for _, conn := range s.conns {
		if v := versionOf(conn); s.oldest == 0 || (v != 0 && v < s.oldest) {
			s.oldest = v
		}
	}
	return err
}

// fit returns a command of dump.Commands in the form that the Redis accepts, or nil if it has no such command.
// REQUIRES: noteVersions was called.
func (s *redisStore) fit(words []string) []string {
	if !s.isBefore(7, 0) {
		return words
	}
	switch { // Redis 6 counts neither the entries that were added nor those that were read
	case words[0] == "xsetid":
		return words[:3]
	case words[0] == "xgroup" && words[1] == "create" && words[5] == "entriesread":
		return words[:5]
	case words[0] == "xgroup" && words[1] == "createconsumer" && s.isBefore(6, 2): // its first claim or read creates a consumer
		return nil
	}
	return words
}

func (n Namespace) fit(words []string) []string { return dump.ForKvasir(words) }

// isBefore reports whether some server is known to be older than a version.
func (s *redisStore) isBefore(major, minor int) bool {
	return s.oldest != 0 && s.oldest < version(major, minor)
}

// restoreStreams writes the trimmed ones again.
func (m *mirror) restoreStreams(ctx context.Context) error {
	defer clear(m.trimmed)
	to, isRedis := m.to.(*redisStore)
	for key := range m.trimmed {
		if !isRedis {
			m.refuse(key, errChanged)
		} else if err := m.restoreStream(ctx, to, key); err != nil {
			return err
		}
	}
	return nil
}

// restoreStream writes a stream that has pending entries which were trimmed from it. No command creates those but RESTORE, for which
// the whole stream is held in memory.
func (m *mirror) restoreStream(ctx context.Context, to *redisStore, key string) error {
	entries, err := describe(ctx, m.from, []string{key})
	if err != nil {
		return err
	}
	e, piece := entries[0], rdb.Piece{Type: "stream"}
	if e.kind != "stream" {
		m.refuse(key, errChanged)
		return nil
	}
	for members, err := range e.pieces(ctx) {
		if _, refused := err.(dump.Refusal); refused {
			m.refuse(key, errChanged)
			return nil
		} else if err != nil {
			return err
		}
		for _, member := range members {
			piece.Members = append(piece.Members, member)
		}
	}
	encode, lifetime := rdb.Dump, "0"
	if to.isBefore(7, 0) {
		encode = rdb.DumpForRedis6
	}
	payload := encode(piece, time.Now().UnixMilli())
	if words := e.lifetime(""); words != nil {
		lifetime = words[1]
	}
	replies, err := to.run(ctx, []command{commandFor(to, key, "restore", lifetime, string(payload), "replace")})
	if err != nil {
		return err
	}
	if refusal, is := replies[0].(dump.Refusal); is {
		m.refuse(key, "the stream has pending entries that were trimmed from it, and Redis refuses the RESTORE that writes those ("+refusal+"): "+
			"permit RESTORE, or remove the entries with XACK")
	}
	return nil
}
