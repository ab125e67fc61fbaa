package importexport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/url"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/kvasirdb/kvasir/internal/bulk/rows"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/console/display"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/dump"
)

func isRedisAddress(file string) bool {
	return strings.HasPrefix(file, "redis://") || strings.HasPrefix(file, "rediss://")
}

// redisKeys is how many keys are asked for at once.
const redisKeys = 200

// redisSource is a database of a running Redis. Its lines are its rows, as an export would have them.
type redisSource struct {
	conn redis.Conn
	next func() (rows.Row, error, bool)
	line int
}

func openRedis(ctx context.Context, address, password string, timeout time.Duration) (*rowsInput, error) {
	u, err := url.Parse(address)
	if err != nil { // it would show the password
		return nil, terminal.Usagef("bad address of Redis: want redis://[USER:PASSWORD@]HOST:PORT/DATABASE")
	}
	if _, has := u.User.Password(); !has && password != "" {
		u.User = url.UserPassword(u.User.Username(), password)
	}
	conn, err := redis.DialURLContext(ctx, u.String(), redis.DialConnectTimeout(timeout), redis.DialReadTimeout(timeout), redis.DialWriteTimeout(timeout))
	if u.User = nil; err != nil {
		return nil, fmt.Errorf("cannot connect to %s: %w", u, err)
	}
	s := &redisSource{conn: conn}
	s.next, _ = iter.Pull2(s.rows) // like the reader of a pipe, it may be left behind
	return &rowsInput{Source: s, style: u.String(), closers: []io.Closer{conn}}, nil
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

func (s *redisSource) rows(yield func(rows.Row, error) bool) {
	for cursor := ""; cursor != "0"; {
		var keys []string
		replies, err := redis.Values(s.conn.Do("scan", cmp.Or(cursor, "0"), "count", redisKeys))
		if err == nil {
			_, err = redis.Scan(replies, &cursor, &keys)
		}
		for _, key := range keys {
			err = errors.Join(err, s.conn.Send("type", key), s.conn.Send("pttl", key), s.conn.Send("mget", key))
		}
		asked := time.Now()
		if err == nil && len(keys) > 0 {
			replies, err = redis.Values(s.conn.Do(""))
		}
		for i := 0; i < len(keys) && err == nil; i++ {
			key, left, value := dump.Key{Name: keys[i], Do: s.do}, int64(0), [][]byte{}
			if replies, err = redis.Scan(replies, &key.Type, &left, &value); err == nil && !yieldKey(key, value[0], asked, left, yield) {
				return
			}
		}
		if err != nil {
			yield(rows.Row{}, err)
			return
		}
	}
}

func (s *redisSource) do(words ...string) (any, error) {
	reply, err := s.conn.Do(words[0], redis.Args{}.AddFlat(words[1:])...)
	if refusal, is := err.(redis.Error); is {
		return nil, dump.Refusal(refusal)
	}
	return reply, err
}

// yieldKey yields the rows of a key that had so many milliseconds to live at a time.
func yieldKey(key dump.Key, value []byte, at time.Time, left int64, yield func(rows.Row, error) bool) (more bool) {
	rec := rows.Record{Key: []byte(key.Name), Value: value, Never: left == -1, Plain: true}
	if !rec.Never {
		rec.ExpiresAt = time.UnixMilli(at.UnixMilli() + left)
	}
	if key.Type == "string" {
		return value == nil || yield(rows.Row{Record: rec}, nil) // it may just have been deleted
	}
	for rec, err := range rowsOf(key, rec) {
		row := rows.Row{Record: rec}
		if _, is := err.(dump.Refusal); is {
			row, err = rows.Row{Err: fmt.Errorf("key %s: %w", display.Quoted(rec.Key), err)}, nil
		}
		if !yield(row, err) {
			return false
		}
	}
	return true
}
