package migration

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/gomodule/redigo/redis"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// Survey is what a Redis has and does, as far as that matters to a move.
type Survey struct {
	Version string
	// Stock is in the order of databases and types.
	Stock []Stock
	// LongestBytes is the size of the longest value or member that a cluster can be set to take.
	LongestBytes int
	// Refused has the first keys that no cluster takes, and RefusedKeys counts all.
	Refused     []Unfit
	RefusedKeys int
	// Lacking counts the calls of the commands that Kvasir lacks, since Redis has started.
	Lacking map[string]int64
	// Replicates is set if Redis permits replication, and BacklogBytes is its repl-backlog-size.
	Replicates   bool
	BacklogBytes int64
	// EvictsAtBytes is maxmemory if any key may be evicted there, and else 0.
	EvictsAtBytes int64
	Gaps          Gaps
	// Notes are sentences about what else there is, or what could not be found out.
	Notes []string
}

// Stock is the keys of one type in one database.
type Stock struct {
	Database       int
	Type           string
	Keys, Expiring int64
	// Bytes is that of the keys with their values and members. LargestBytes is that of the key Largest.
	Bytes, LargestBytes int64
	Largest             string
}

// Unfit is a key that cannot be moved.
type Unfit struct{ Key, Why string }

// maxUnfit bounds Survey.Refused.
const maxUnfit = 100

// maxValueBytes is the greatest value of the setting max_value_bytes.
const maxValueBytes = 16 << 20

// Inspect reads all keys of a Redis, and its statistics. progress gets the count of keys so far.
func Inspect(ctx context.Context, r *Redis, progress func(keys int64)) (*Survey, error) {
	from, s, stock, count := &redisStore{Redis: r}, &Survey{Lacking: map[string]int64{}}, map[[2]string]*Stock{}, int64(0)
	defer from.close()
	if err := from.open(ctx); err != nil {
		return nil, err
	}
	for _, conn := range from.conns { // before the commands of the survey count
		s.ask(conn, r)
	}
	gaps, err := r.Gaps(ctx)
	if err != nil {
		return nil, err
	}
	s.Gaps = gaps
	from.unfit = func(_ int, key string, why error) error {
		s.refuse(key, why.Error())
		return nil
	}
	err = from.scan(ctx, func(keys []string) error {
		entries, err := describe(ctx, from, keys)
		if err != nil {
			return err
		}
		for first, end := range portions(entries) {
			portion := entries[first:end]
			if err := fill(ctx, slices.DeleteFunc(slices.Clone(portion), func(e *entry) bool { return e.kind == "string" })); err != nil {
				return err
			}
			for _, e := range portion {
				if err := s.add(ctx, r, e, stock); err != nil {
					return err
				}
			}
		}
		count += int64(len(keys))
		progress(count)
		return nil
	})
	for one := range maps.Values(stock) {
		s.Stock = append(s.Stock, *one)
	}
	slices.SortFunc(s.Stock, func(a, b Stock) int { return cmp.Or(a.Database-b.Database, strings.Compare(a.Type, b.Type)) })
	slices.Sort(s.Notes)
	s.Notes = slices.Compact(s.Notes)
	return s, err
}

func (s *Survey) refuse(key, why string) {
	if s.RefusedKeys++; len(s.Refused) < maxUnfit {
		s.Refused = append(s.Refused, Unfit{key, why})
	}
}

// add counts a key. It reads the members of a large collection.
func (s *Survey) add(ctx context.Context, r *Redis, e *entry, stock map[[2]string]*Stock) error {
	number, plain, _ := database.Split([]byte(e.key))
	key, size, longest := string(plain), int64(len(plain)), 0
	switch {
	case e.kind == absent || e.refused == errChanged:
		return nil
	case e.kind == "string":
		size, longest = size+int64(e.length), e.length
	case e.refused == "":
		for members, err := range e.pieces(ctx) {
			if _, is := err.(dump.Refusal); err != nil && !is { // the rest of a list that has shifted is left out
				return err
			}
			for _, word := range slices.Concat(members...) {
				size, longest = size+int64(len(word)), max(longest, len(word))
			}
		}
	}
	switch {
	case e.refused != "":
		s.refuse(key, string(e.refused))
	case partition.None.Reserves([]byte(e.key)):
		s.refuse(key, "it begins with eight bytes 0xFF, which are reserved: rename it")
	case longest > maxValueBytes:
		s.refuse(key, fmt.Sprintf("it has a string of %d bytes, and no cluster accepts more than 16 MiB", longest))
	default:
		s.LongestBytes = max(s.LongestBytes, longest)
	}
	at := [2]string{fmt.Sprint(number), e.kind}
	if stock[at] == nil {
		stock[at] = &Stock{Database: int(number) + max(r.Database, 0), Type: e.kind}
	}
	one := stock[at]
	if one.Keys, one.Bytes = one.Keys+1, one.Bytes+size; size > one.LargestBytes {
		one.Largest, one.LargestBytes = key, size
	}
	if e.expiresAt != 0 {
		one.Expiring++
	}
	return nil
}

var commandLine = regexp.MustCompile(`(?m)^cmdstat_([^:]+):calls=([1-9]\d*)`)

// operating has the commands by which Redis itself is run. Applications do not need them.
var operating = strings.Fields(`acl asking bgrewriteaof bgsave cluster failover lastsave latency lolwut memory module monitor psync readonly readwrite
	replconf replicaof restore-asking migrate save shutdown slaveof sync commandlog`)

// lacks reports whether an application could miss a command of INFO commandstats.
func lacks(name string) bool {
	words := topology.Convert(strings.Split(name, "|"), func(word string) []byte { return []byte(word) })
	switch cmd := engine.Find(words); {
	case slices.Contains(operating, string(words[0])):
		return false
	case name == "command|docs": // redis-cli sends it when it starts, and does without the reply
		return false
	case cmd == nil:
		return true
	default:
		return cmd.LacksSubcommand(words) && string(words[len(words)-1]) != "help"
	}
}

// ask adds what a primary says of itself.
func (s *Survey) ask(conn redis.Conn, r *Redis) {
	info, _ := redis.String(conn.Do("info")) // it may be forbidden, which shows below
	s.Version, s.BacklogBytes = cmp.Or(infoField(info, "valkey_version"), infoField(info, "redis_version")), numberOf(infoField(info, "repl_backlog_size"))
	if strings.HasPrefix(infoField(info, "maxmemory_policy"), "allkeys") {
		s.EvictsAtBytes += numberOf(infoField(info, "maxmemory"))
	} else if strings.HasPrefix(infoField(info, "maxmemory_policy"), "volatile") && numberOf(infoField(info, "maxmemory")) > 0 {
		s.Notes = append(s.Notes, "Redis evicts keys that have an expiry; in Kvasir, these stay until then")
	}
	stats, err := redis.String(conn.Do("info", "commandstats"))
	if err != nil {
		s.Notes = append(s.Notes, "Redis does not say which commands are in use: "+err.Error())
	}
	for _, m := range commandLine.FindAllStringSubmatch(stats, -1) {
		if lacks(m[1]) {
			s.Lacking[strings.ToUpper(strings.ReplaceAll(m[1], "|", " "))] += numberOf(m[2])
		}
	}
	if primary := infoField(info, "master_host"); primary != "" {
		s.Notes = append(s.Notes, "the server is a replica of "+primary+": it knows only the commands that it replicates, and to confirm a switch, --follow has to reach that primary, too, with the same login")
	}
	if r.Mode == "cluster" {
		s.Notes = append(s.Notes, "Kvasir has no Cluster mode: applications connect to it as to a single Redis")
	}
	_, err = conn.Do("psync") // it lacks its arguments, which only a server that has the command can say
	_, other := conn.Do("replconf", "capa", "eof")
	s.Replicates = other == nil && err != nil && strings.Contains(err.Error(), "wrong number")
}
