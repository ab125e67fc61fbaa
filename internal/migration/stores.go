package migration

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/gomodule/redigo/redis"
	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// store is a Redis or a namespace. Its keys are those of a namespace: with the prefixes of their databases.
type store interface {
	// scan yields all keys that stay meanwhile, in pages.
	scan(ctx context.Context, yield func(keys []string) error) error
	// spell returns the word for a key in commands.
	spell(key string) string
	// fit returns a command of dump.Commands in the form that the store needs, or nil if it needs none.
	fit(words []string) []string
	// run returns a reply for each command, as dump.Parse does. Those of one key run in their order.
	run(context.Context, []command) ([]any, error)
	// libraries returns those of functions, and function runs a subcommand of FUNCTION. A dump.Refusal concerns only functions.
	libraries(context.Context) (libraries, error)
	function(ctx context.Context, words ...string) error
}

// command is one about a single key.
type command struct {
	key   string
	words []string
}

func commandFor(s store, key, name string, args ...string) command {
	return command{key, append([]string{name, s.spell(key)}, args...)}
}

// pageKeys is how many keys are handled at once.
const pageKeys = 1000

// redisStore is a Redis. One goroutine may use it at a time.
type redisStore struct {
	*Redis
	layout Layout
	// conns has an open connection to each primary, or none. selected has their databases.
	conns    []Conn
	selected []int
	// oldest is the lowest version that a server has reported, or 0. Only an export asks.
	oldest int
	// unfit, unless it is nil, gets the keys that a scan finds and that have no place in a namespace. Otherwise they end the scan.
	unfit func(number int, key string, why error) error
}

func (s *redisStore) open(ctx context.Context) (err error) {
	if s.conns != nil {
		return ctx.Err()
	}
	s.layout, err = s.Layout(ctx)
	for i := 0; i < len(s.layout.Primaries) && err == nil; i++ {
		var conn Conn
		if conn, err = s.Dial(ctx, s.layout.Primaries[i]); err == nil {
			s.conns, s.selected = append(s.conns, conn), append(s.selected, max(s.Database, 0))
		}
	}
	return s.closeAfter(err)
}

func (s *redisStore) close() {
	for _, conn := range s.conns {
		conn.Close()
	}
	s.conns, s.selected = nil, nil
}

// closeAfter has the next use find the primaries again after an error, which it returns.
func (s *redisStore) closeAfter(err error) error {
	if err != nil {
		s.close()
	}
	return err
}

func (s *redisStore) use(shard, number int) (err error) {
	if s.selected[shard] != number {
		if _, err = s.conns[shard].Do("select", number); err == nil {
			s.selected[shard] = number
		}
	}
	return err
}

// stored returns the key of the namespace for one of a database. The only database that is wanted becomes database 0.
func (r *Redis) stored(number int, key string) (string, error) {
	if r.Database != AllDatabases {
		number = 0
	}
	if number >= database.Count {
		return "", dump.Refusal(fmt.Sprintf("it is in database %d, and a namespace has 16: move that into a namespace of its own, with /%[1]d at the end of the address", number))
	}
	return string(database.Number(number).Stored([]byte(key))), nil
}

// has reports whether a key of a namespace belongs into the databases that are wanted.
func (r *Redis) has(key string) bool {
	number, _, _ := database.Split([]byte(key))
	return number == 0 || r.Database == AllDatabases
}

func (s *redisStore) spell(key string) string {
	_, plain, _ := database.Split([]byte(key))
	return string(plain)
}

func (s *redisStore) scan(ctx context.Context, yield func([]string) error) error {
	if err := s.open(ctx); err != nil {
		return err
	}
	for shard := range s.conns {
		spaces, err := []Keyspace{{Database: max(s.Database, 0)}}, error(nil)
		if s.Database == AllDatabases {
			if spaces, err = s.Databases(s.conns[shard]); err != nil {
				err = fmt.Errorf("%s does not say which databases have keys: %w; name one, with /0 at the end of the address", s, err)
			}
		}
		for i := 0; i < len(spaces) && err == nil; i++ {
			err = s.scanDatabase(ctx, shard, spaces[i].Database, yield)
		}
		if err == nil {
			err = s.CheckSettled(s.conns[shard], s.layout)
		}
		if err != nil {
			return s.closeAfter(err)
		}
	}
	return nil
}

func (s *redisStore) scanDatabase(ctx context.Context, shard, number int, yield func([]string) error) error {
	for cursor := ""; cursor != "0"; {
		if err := cmp.Or(ctx.Err(), s.use(shard, number)); err != nil {
			return err
		}
		var names, keys []string
		replies, err := redis.Values(s.conns[shard].Do("scan", cmp.Or(cursor, "0"), "count", pageKeys))
		if err == nil {
			_, err = redis.Scan(replies, &cursor, &names)
		}
		for _, name := range names {
			if s.layout.shardOf(name) != shard { // it is left from a move of its slot, and no client can read it
				continue
			}
			if key, why := s.stored(number, name); why != nil {
				err = cmp.Or(err, s.reportUnfit(number, name, why))
			} else {
				keys = append(keys, key)
			}
		}
		if err == nil && len(keys) > 0 {
			err = yield(keys)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *redisStore) reportUnfit(number int, key string, why error) error {
	if s.unfit == nil {
		return permanent{fmt.Errorf("key %.100q: %w", key, why)}
	}
	return s.unfit(number, key, why)
}

// groups returns the indexes of commands by some property of their keys, each group in their order.
func groups[K comparable](commands []command, of func(key string) K) map[K][]int {
	all := map[K][]int{}
	for i, c := range commands {
		k := of(c.key)
		all[k] = append(all[k], i)
	}
	return all
}

func (s *redisStore) run(ctx context.Context, commands []command) ([]any, error) {
	if err := s.open(ctx); err != nil {
		return nil, err
	}
	replies := make([]any, len(commands))
	for at, indexes := range groups(commands, func(key string) [2]int {
		number, plain, _ := database.Split([]byte(key))
		return [2]int{s.layout.shardOf(string(plain)), number + max(s.Database, 0)}
	}) {
		conn, err := s.conns[at[0]], s.use(at[0], at[1])
		if _, refused := err.(redis.Error); refused {
			for _, i := range indexes {
				replies[i] = dump.Refusal(fmt.Sprintf("Redis has no database %d: %s", at[1], err))
			}
			continue
		}
		for _, i := range indexes {
			err = cmp.Or(err, conn.Send(commands[i].words[0], redis.Args{}.AddFlat(commands[i].words[1:])...))
		}
		var got []any
		if err == nil {
			got, err = redis.Values(conn.Do(""))
		}
		for i, reply := range got {
			if replies[indexes[i]] = parsed(reply); isElsewhere(reply) {
				err = fmt.Errorf("%s: %s", s.layout.Primaries[at[0]], reply)
			}
		}
		if err != nil {
			return nil, s.closeAfter(err)
		}
	}
	return replies, nil
}

// parsed converts a reply of the library to one of dump.Parse.
func parsed(reply any) any {
	switch reply := reply.(type) {
	case []byte:
		return string(reply)
	case redis.Error:
		return dump.Refusal(reply)
	}
	return reply
}

// isElsewhere reports whether a reply is about the server and not about the key.
func isElsewhere(reply any) bool {
	refusal, _ := reply.(redis.Error)
	return slices.ContainsFunc([]string{"MOVED ", "ASK ", "CLUSTERDOWN ", "READONLY ", "LOADING ", "MASTERDOWN ", "BUSY "}, func(prefix string) bool {
		return len(refusal) > len(prefix) && string(refusal[:len(prefix)]) == prefix
	})
}

// Namespace is one of a cluster.
type Namespace struct {
	Client *client.Client
	*topology.Namespace
}

func (n Namespace) spell(key string) string { return key }

// page returns the next records with a prefix, without their values. The follower's own are left out.
func (n Namespace) page(ctx context.Context, prefix, token []byte) ([]client.Record, []byte, error) {
	page, next, err := n.Client.ScanPage(ctx, client.Range{Prefix: prefix, KeysOnly: true}, token, client.Namespace(n.Name), client.R("quorum"))
	return slices.DeleteFunc(page, func(r client.Record) bool { return !isUsers(r.Key) }), next, err
}

func isUsers(key []byte) bool {
	_, _, ok := database.Split(key)
	return ok
}

func (n Namespace) records(ctx context.Context, prefix []byte, yield func([]client.Record) error) error {
	for token, more := []byte(nil), true; more; more = len(token) > 0 {
		page, next, err := n.page(ctx, prefix, token)
		if token = next; err == nil && len(page) > 0 {
			err = yield(page)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (n Namespace) scan(ctx context.Context, yield func([]string) error) error {
	return n.scanPrefix(ctx, nil, yield)
}

func (n Namespace) scanPrefix(ctx context.Context, prefix []byte, yield func([]string) error) error {
	return n.records(ctx, prefix, func(page []client.Record) error {
		return yield(topology.Convert(page, func(r client.Record) string { return string(r.Key) }))
	})
}

// partitionsAtOnce bounds the requests of one run.
const partitionsAtOnce = 64

func (n Namespace) run(ctx context.Context, commands []command) ([]any, error) {
	replies := make([]any, len(commands))
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(partitionsAtOnce)
	for _, indexes := range groups(commands, func(key string) string {
		if !n.HasHeads() {
			return key
		}
		p, _ := n.Partition.Of([]byte(key))
		return string(p)
	}) {
		group.Go(func() error {
			if !n.HasHeads() {
				return n.get(ctx, commands, indexes, replies)
			}
			return n.runTogether(ctx, commands, indexes, replies)
		})
	}
	return replies, group.Wait()
}

// runTogether runs some commands of a partition. If they are refused, it finds out which of them that is for.
func (n Namespace) runTogether(ctx context.Context, commands []command, indexes []int, replies []any) error {
	call := client.RedisCall{Key: []byte(commands[indexes[0]].key), Commands: topology.Convert(indexes, func(i int) []string { return commands[i].words })}
	call.Writes = slices.ContainsFunc(call.Commands, writes)
	reply, err := n.Client.Redis(ctx, call, client.Namespace(n.Name))
	switch refused := errors.Is(err, client.ErrInvalidArgument); {
	case refused && len(indexes) == 1:
		replies[indexes[0]], err = dump.Refusal(err.Error()), nil
	case refused:
		if err = n.runTogether(ctx, commands, indexes[:len(indexes)/2], replies); err == nil {
			err = n.runTogether(ctx, commands, indexes[len(indexes)/2:], replies)
		}
	case err == nil:
		got, _ := dump.Parse(reply).([]any)
		for i, reply := range got {
			replies[indexes[i]] = reply
		}
	}
	return err
}

// get answers the commands that read one key, in a namespace that has only strings.
func (n Namespace) get(ctx context.Context, commands []command, indexes []int, replies []any) error {
	v, err := n.Client.Get(ctx, []byte(commands[indexes[0]].key), client.Namespace(n.Name), client.R("quorum"))
	answers := map[string]any{"type": "string", "pttl": int64(-1), "strlen": int64(len(v.Value)), "get": string(v.Value)}
	if errors.Is(err, client.ErrNotFound) {
		answers, err = map[string]any{"type": "none"}, nil
	} else if !v.ExpiresAt.IsZero() {
		answers["pttl"] = max(v.ExpiresAt.UnixMilli()-time.Now().UnixMilli(), 0)
	}
	for _, i := range indexes {
		replies[i] = answers[commands[i].words[0]]
	}
	return err
}
