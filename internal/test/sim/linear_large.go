package sim

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
)

// The hoard is a partition with large programs. Its accounts have the sum 0, like those of the bank, and count with them in backups. Its
// script also fills a list and a sorted set, and cuts most of both off again, which leaves trash pages.
const (
	hoardAccounts = 24
	hoardTurns    = "turns{hoard}"
	hoardScript   = `
for i, key in ipairs(KEYS) do redis.call('incrby', key, i <= #KEYS / 2 and 1 or -1) end
local turn, filler = redis.call('incr', 'turns{hoard}'), string.rep(' ', 100)
for i = 1, 300 do redis.call('rpush', 'list{hoard}', turn .. filler) end
redis.call('ltrim', 'list{hoard}', -30, -1)
for i = 1, 40 do redis.call('zadd', 'zset{hoard}', turn, turn .. ' ' .. i .. filler) end
redis.call('zremrangebyscore', 'zset{hoard}', '-inf', turn - 1)
if turn % 5 == 0 then redis.call('del', 'list{hoard}') end
redis.call('set', 'account11 between{hoard}', string.rep(' ', ARGV[1]), 'px', 5000)
return turn .. string.rep(' ', ARGV[1])`
	// hoardAudit returns the turn, and then numbers that equal it.
	hoardAudit = `
local turn = tonumber(redis.call('get', 'turns{hoard}') or 0)
local found = {turn}
for i, key in ipairs(KEYS) do table.insert(found, math.abs(redis.call('get', key) or 0)) end
for _, element in ipairs(redis.call('lrange', 'list{hoard}', 0, -1)) do table.insert(found, tonumber(element)) end
for i = 1, turn > 0 and 40 or 0 do
  local name = ' ' .. i .. string.rep(' ', 100)
  table.insert(found, tonumber(redis.call('zscore', 'zset{hoard}', (turn - 1) .. name) or redis.call('zscore', 'zset{hoard}', turn .. name) or 0))
end
return found`
)

// inHoard returns a key or a script of the hoard. In a run with shards it removes the tags, so that the hoard is spread over all shards.
func (c RunConfig) inHoard(text string) string {
	if c.Has(Shards) {
		return strings.ReplaceAll(text, "{hoard}", "(hoard)")
	}
	return text
}

func (c RunConfig) hoardKeys() (keys []string) {
	for i := range hoardAccounts {
		keys = append(keys, c.inHoard(fmt.Sprintf("account%02d{hoard}", i)))
	}
	return keys
}

func (c RunConfig) evalInHoard(script string, args ...string) []string {
	return slices.Concat([]string{"eval", c.inHoard(script), fmt.Sprint(hoardAccounts)}, c.hoardKeys(), args)
}

// turnHoard runs the script of the hoard, and checks that this has taken effect at most once. A long reply makes it large for any seed, and a
// value of that length parts its accounts into two segments.
func (c *redisClient) turnHoard(replyBytes int) {
	c.hoardAsked.Add(1)
	if reply, uncertain := c.send(c.r.cfg.evalInHoard(hoardScript, fmt.Sprint(replyBytes))); reply != "" {
		c.hoardDone.Add(1)
		c.count("RESP large script")
	} else if !uncertain {
		c.hoardAsked.Add(-1)
	}
	c.auditHoard()
}

func (c *redisClient) auditHoard() {
	least := int(c.hoardDone.Load())
	reply, _ := c.send(c.r.cfg.evalInHoard(hoardAudit))
	found := slices.Compact(numbers(reply))
	if most := int(c.hoardAsked.Load()); reply != "" && (len(found) != 1 || found[0] < least || found[0] > most) {
		c.r.history.violate(invariant.Serializable, "after %d to %d turns, the hoard has %v", least, most, found)
	}
}

// sumHoard reads the accounts without a round, if the partition allows that.
func (c *redisClient) sumHoard() {
	reply, _ := c.send(append([]string{"mget"}, c.r.cfg.hoardKeys()...))
	sum := 0
	for _, n := range numbers(reply) {
		sum += n
	}
	if sum != 0 {
		c.r.history.violate(invariant.Serializable, "MGET shows the hoard %v, whose sum is not 0", numbers(reply))
	}
}

// scanHoard reads the accounts in some snapshots, one after the other.
func (l *linear) scanHoard() {
	c := l.r.w.Client(client.WithTimeout(opTimeout), client.WithNamespace(linearSpace))
	defer c.Close()
	for range 8 {
		found, err := collect(c.Scan(context.Background(), client.Range{Prefix: []byte("account")}), func() {})
		sum := 0
		for _, key := range l.r.cfg.hoardKeys() {
			balance, _ := strconv.Atoi(found[key])
			sum += balance
		}
		if err == nil && sum != 0 {
			l.r.history.violate(invariant.Serializable, "in a snapshot, the accounts of the hoard have %d together", sum)
		}
	}
}

// killLarge kills a proposer of the hoard at some point of a large program.
func (f *faults) killLarge(rng *rand.Rand) {
	t := f.r.present()
	if t == nil || !f.r.cfg.partitioned() {
		return
	}
	ns := t.Namespace(linearSpace)
	key := []byte(hoardTurns)
	if ns.IsSharded() {
		key = oneOf(rng, partition.HeadKey(nil), oneOf(rng, ns.Partition.Heads()...)) // the proposer of the first shard coordinates
	}
	name := t.NodeName(t.Proposers(ns, key)[0].Read)
	for tries := 0; ; tries++ {
		claimed := f.claim(rng)
		if claimed == name && name != "" {
			break
		} else if claimed != "" {
			f.release(claimed)
		}
		if time.Sleep(100 * time.Millisecond); tries == 200 {
			return
		}
	}
	defer f.release(name)
	c := f.r.linear.newRedisClient(rand.New(rand.NewPCG(rng.Uint64(), 0)))
	reader := f.r.linear.newRedisClient(rand.New(rand.NewPCG(rng.Uint64(), 1)))
	defer c.close()
	defer reader.close()
	if !c.connect() || !reader.connect() {
		return
	}
	var turn sync.WaitGroup
	turn.Go(func() { c.turnHoard(partition.MaxReplyBytes) })
	turn.Go(func() {
		for range 40 {
			time.Sleep(time.Millisecond)
			reader.sumHoard()
		}
	})
	if f.r.cfg.Has(Snapshots) {
		turn.Go(f.r.linear.scanHoard)
	}
	time.Sleep(time.Duration(rng.Float64() * float64(60*time.Millisecond)))
	f.note("kill within a large program", "%s", name)
	f.end(name, Crash(rng.IntN(2)))
	pause(rng, 10)
	f.start(name)
	turn.Wait()
}

// storedPages are the rows of a namespace as a collection.Store, which forgets each page that is read.
type storedPages struct{ rows, unread map[string][]byte }

func (s storedPages) Page(key []byte) []byte {
	delete(s.unread, string(key))
	return s.rows[string(key)]
}

func (storedPages) SetPage(key, page []byte) {}

// leftByPrograms describes a lock of either kind, a segment of a redo log, or a page that no collection uses, among the encoded rows of a namespace with
// heads. It returns "" if there is none.
func leftByPrograms(rule partition.Rule, encoded map[string][]byte) (left string) {
	s := storedPages{map[string][]byte{}, map[string][]byte{}}
	start, end := partition.SegmentRange()
	for key, raw := range encoded {
		if rec, _ := record.Decode(raw); rec.IsLive(time.Now().UnixMilli()) {
			if s.rows[key] = rec.Payload; partition.IsPage([]byte(key)) || partition.IsAnyLock([]byte(key)) || key >= string(start) && key < string(end) {
				s.unread[key] = rec.Payload
			}
		}
	}
	for _, key := range slices.Sorted(maps.Keys(s.rows)) {
		if id := partition.CompoundOf(s.rows[key]).ID; id != nil {
			s.Page(rule.PageKey([]byte(key), id, partition.OwnerPage))
			if err := readPages(&collection.Space{Store: s, Rule: rule, Budget: &collection.Budget{}}, key, s.rows[key]); err != nil {
				return fmt.Sprintf("%s: %v", key, err)
			}
		}
	}
	if len(s.unread) > 0 {
		return fmt.Sprintf("%d rows are left behind, such as %q", len(s.unread), slices.Min(slices.Collect(maps.Keys(s.unread))))
	}
	return ""
}

func readPages(s *collection.Space, key string, value []byte) (err error) {
	defer collection.Catch(&err)
	s.Open([]byte(key), value).Copy(s, []byte(key))
	return nil
}
