package importexport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/kvasirdb/kvasir/internal/bulk/rows"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/migration"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// redisKeys is how many keys are asked for at once.
const redisKeys = 200

// redisSource is a database of a running Redis, or a Redis Cluster. Its lines are its rows, as an export would have them.
type redisSource struct {
	server *migration.Redis
	// conn leads to the primary of the layout that is being read.
	layout migration.Layout
	conn   redis.Conn
	next   func() (rows.Row, error, bool)
	line   int
	keys   redisKeyspace
	// lacksFieldExpiry is set once the present server has refused HPEXPIRETIME.
	lacksFieldExpiry bool
	// expiryDenied is set once a server has not permitted HPEXPIRETIME.
	expiryDenied bool
}

func openRedis(ctx context.Context, r *migration.Redis) (*rowsInput, error) {
	layout, err := r.Layout(ctx)
	if err != nil {
		return nil, err
	}
	s := &redisSource{server: r, layout: layout}
	in := &rowsInput{Source: s, keys: &s.keys, style: r.String()}
	if r.Mode == "cluster" {
		in.style += ", a Redis Cluster of " + display.Plural(len(layout.Primaries), "shard")
	}
	if err := s.noteOmissions(ctx, in); err != nil && r.Mode == "cluster" {
		return nil, migration.ErrPrimaries(err)
	} else if err != nil {
		return nil, err
	}
	s.next, _ = iter.Pull2(func(yield func(rows.Row, error) bool) { // like the reader of a pipe, it may be left behind
		for _, host := range layout.Primaries {
			if err := s.readServer(ctx, host, func(row rows.Row) { yield(row, nil) }); err != nil { // nobody stops the iterator
				yield(rows.Row{}, err)
				return
			}
		}
		if s.expiryDenied {
			in.omissions = append(in.omissions, "Redis does not permit HPEXPIRETIME, so fields of hashes may have lost an expiry: "+
				"give the user +hpexpiretime, or pass --partial if no fields expire")
		}
	})
	return in, nil
}

// noteOmissions says what the import will lack, and reads the functions.
func (s *redisSource) noteOmissions(ctx context.Context, in *rowsInput) error {
	gaps, err := s.server.Gaps(ctx)
	if err != nil {
		return err
	}
	if gaps.Stale != nil {
		in.omissions = append(in.omissions, gaps.Stale.Error())
	}
	in.libraries, err = s.server.Libraries(ctx)
	if refusal, refused := err.(dump.Refusal); refused {
		in.omissions = append(in.omissions, string(refusal))
	} else if err != nil {
		return err
	}
	return s.noteOtherDatabases(ctx, in)
}

// noteOtherDatabases says which databases have keys that are not imported.
func (s *redisSource) noteOtherDatabases(ctx context.Context, in *rowsInput) error {
	own, named := max(s.server.Database, 0), s.server.Database != migration.AllDatabases
	counts := map[int]int{}
	var unknown error
	for _, host := range s.layout.Primaries {
		conn, err := s.server.Dial(ctx, host)
		if err != nil {
			return err
		}
		spaces, err := s.server.Databases(conn)
		conn.Close()
		unknown = cmp.Or(unknown, err)
		for _, space := range spaces {
			counts[space.Database] += space.Keys
		}
	}
	delete(counts, own)
	others := topology.Convert(slices.Sorted(maps.Keys(counts)), func(number int) string { return fmt.Sprintf("%d in database %d", counts[number], number) })
	text := fmt.Sprintf("only database %d is imported, and Redis has further keys (%s): copy all with --follow, or each by itself, with /NUMBER at the end of the address",
		own, strings.Join(others, ", "))
	switch {
	case len(others) > 0 && named:
		in.notes = []string{text}
	case len(others) > 0:
		in.omissions = append(in.omissions, text)
	case unknown != nil && !named:
		in.omissions = append(in.omissions, fmt.Sprintf("only database 0 is imported, and Redis does not say whether others have keys (%s): "+
			"give the user +info, or name the database with /0 at the end of the address", unknown))
	}
	return nil
}

// Next implements rows.Source.
func (s *redisSource) Next() (rows.Row, error) {
	row, err, more := s.next()
	if s.line++; !more {
		return row, io.EOF
	}
	if row.Line = s.line; err != nil {
		return row, fmt.Errorf("cannot read from Redis: %w", err)
	}
	return row, nil
}

func (s *redisSource) readServer(ctx context.Context, host string, emit func(rows.Row)) error {
	conn, err := s.server.Dial(ctx, host)
	if err != nil && s.server.Mode == "cluster" {
		return migration.ErrPrimaries(err)
	} else if err != nil {
		return err
	}
	defer conn.Close()
	s.conn, s.lacksFieldExpiry = conn, false
	_, _ = conn.Do("readonly") // only a replica of a cluster needs it, and others may refuse it
	for cursor := ""; cursor != "0"; {
		var keys []string
		replies, err := redis.Values(conn.Do("scan", cmp.Or(cursor, "0"), "count", redisKeys))
		if err == nil {
			_, err = redis.Scan(replies, &cursor, &keys)
		}
		if err == nil && len(keys) > 0 {
			err = s.readKeys(keys, emit)
		}
		if err != nil {
			return err
		}
	}
	return s.server.CheckSettled(conn, s.layout)
}

func (s *redisSource) readKeys(keys []string, emit func(rows.Row)) error {
	for _, key := range keys {
		if err := errors.Join(s.conn.Send("type", key), s.conn.Send("pttl", key), s.conn.Send("mget", key)); err != nil {
			return err
		}
	}
	asked := time.Now()
	replies, err := redis.Values(s.conn.Do(""))
	for i := 0; i < len(keys) && err == nil; i++ {
		err = s.readKey(keys[i], replies[3*i:][:3], asked, emit)
		if _, is := err.(dump.Refusal); is {
			emit(rows.Row{Err: fmt.Errorf("key %.100q: %w", keys[i], err)})
			err = nil
		}
	}
	return err
}

// readKey emits the rows of a key, given the replies to TYPE, PTTL and MGET at a time. A dump.Refusal concerns only this key.
func (s *redisSource) readKey(name string, replies []any, at time.Time, emit func(rows.Row)) error {
	for _, reply := range replies {
		if refusal, is := reply.(redis.Error); is {
			return dump.Refusal(refusal)
		}
	}
	key, left, values := dump.Key{Name: name, Do: s.do}, int64(0), [][]byte{}
	if _, err := redis.Scan(replies, &key.Type, &left, &values); err != nil {
		return err
	}
	stored, err := s.keys.stored(0, name)
	if err != nil {
		return err
	}
	rec := rows.Record{Key: stored, Value: values[0], Never: left == -1, Plain: true}
	if !rec.Never {
		rec.ExpiresAt = time.UnixMilli(at.UnixMilli() + min(left, math.MaxInt64/2))
	}
	if key.Type == "string" {
		if rec.Value != nil { // it may just have been deleted
			emit(rows.Row{Record: rec})
		}
		return nil
	}
	key.FieldsMayExpire = !s.lacksFieldExpiry
	for rec, err := range rowsOf(key, rec) {
		if err != nil {
			return err
		}
		emit(rows.Row{Record: rec})
	}
	return nil
}

func (s *redisSource) do(words ...string) (any, error) {
	reply, err := s.conn.Do(words[0], redis.Args{}.AddFlat(words[1:])...)
	refusal, refused := err.(redis.Error)
	if !refused {
		return reply, err
	}
	denied := strings.HasPrefix(string(refusal), "NOPERM")
	if words[0] == "hpexpiretime" && (denied || dump.LacksExpiries(dump.Refusal(refusal))) {
		s.lacksFieldExpiry, s.expiryDenied = true, s.expiryDenied || denied
		return nil, nil
	}
	return nil, dump.Refusal(refusal)
}
