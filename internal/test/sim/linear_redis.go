package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/redis/collection"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
)

const redisClients = 2

// redisClient speaks RESP to one node at a time, and turns to another after each failure.
type redisClient struct {
	*linear
	rng  *rand.Rand
	dial func(context.Context, string) (net.Conn, error)
	conn *resp.Conn
}

func (l *linear) newRedisClient(rng *rand.Rand) *redisClient {
	return &redisClient{linear: l, rng: rng, dial: l.r.w.Dialer(Operator)}
}

func (c *redisClient) close() {
	if c.conn != nil {
		c.conn.Close()
		c.conn = nil
	}
}

func (c *redisClient) connect() bool {
	ctx, cancel := context.WithTimeout(context.Background(), opTimeout)
	defer cancel()
	conn, err := c.dial(ctx, hostOf(oneOf(c.rng, c.r.w.Endpoints()...))+redisPort)
	if err != nil {
		return false
	}
	c.conn = resp.New(conn)
	replies, _ := c.pipeline([]string{"select", linearSpace}) // the nodes know the operator by its address
	return replies != nil
}

// pipeline sends commands at once. If one fails, it returns nil, and whether that one may take effect.
func (c *redisClient) pipeline(commands ...[]string) (replies []string, uncertain bool) {
	if c.conn == nil && !c.connect() {
		return nil, false
	}
	var request []byte
	for _, words := range commands {
		request = append(request, resp.Encode(words...)...)
	}
	err := c.conn.Send(request)
	for _, words := range commands {
		reply := ""
		if err == nil {
			reply, err = c.conn.Receive()
		}
		if err != nil || strings.HasPrefix(reply, "-") || strings.Contains(reply, collection.ErrDamaged.Error()) {
			if c.r.history.Note("RESP: %s: %q %v", words[0], reply, err); strings.Contains(reply, collection.ErrDamaged.Error()) {
				c.r.history.violate(invariant.Serializable, "%s: %s", words[0], reply)
			}
			c.close()
			return nil, err != nil || strings.HasPrefix(reply, "-UNCERTAIN")
		}
		replies = append(replies, reply)
	}
	return replies, false
}

// send is a queuemodel.Send.
func (c *redisClient) send(words []string) (reply string, uncertain bool) {
	replies, uncertain := c.pipeline(words)
	if replies != nil {
		c.count("RESP " + words[0])
	}
	return strings.Join(replies, ""), uncertain
}

// numbers returns the integers and the strings that are numbers in some replies.
func numbers(replies ...string) (out []int) {
	for word := range strings.FieldsSeq(strings.Join(replies, " ")) {
		if n, err := strconv.Atoi(strings.TrimPrefix(word, ":")); err == nil {
			out = append(out, n)
		}
	}
	return out
}

// useRedis joins the bank with MULTI and scripts, counts in pipelines, and turns a long list.
func (l *linear) useRedis(rng *rand.Rand) {
	c := l.newRedisClient(rng)
	defer c.close()
	steps := []func(){c.transfer, c.transfer, c.auditAccounts, c.countInPipeline}
	if l.r.cfg.partitioned() {
		steps = append(steps, c.turnWheel, c.shuttle, func() { c.turnHoard(0) })
	}
	if l.r.cfg.Has(Shards) {
		steps = append(steps, c.transferUndeclared, c.transferWatched, c.auditUndeclared)
	}
	for !l.stop.Load() {
		time.Sleep(time.Duration(rng.ExpFloat64() * float64(time.Second)))
		oneOf(rng, steps...)()
	}
}

func (c *redisClient) transfer() {
	pair := c.rng.Perm(bankAccounts)
	from, to := string(accounts()[pair[0]]), string(accounts()[pair[1]])
	if c.rng.IntN(2) == 0 {
		c.send([]string{"eval", "redis.call('decr', KEYS[1]) return redis.call('incr', KEYS[2])", "2", from, to})
	} else if replies, _ := c.pipeline([]string{"multi"}, []string{"decr", from}, []string{"incr", to}, []string{"exec"}); replies != nil {
		c.count("RESP multi")
	}
}

func (c *redisClient) auditAccounts() { c.sumAccounts("mget") }

// sumAccounts checks the reply to a command, which gets the accounts as its last arguments.
func (c *redisClient) sumAccounts(words ...string) {
	sum := 0
	for _, key := range accounts() {
		words = append(words, string(key))
	}
	reply, _ := c.send(words)
	for _, n := range numbers(reply) {
		sum += n
	}
	if sum != 0 {
		c.r.history.violate(invariant.Serializable, "%s shows the accounts %v, whose sum is not 0", words[0], numbers(reply))
	}
}

// countInPipeline checks that each command of a pipeline takes effect once, and in order.
func (c *redisClient) countInPipeline() {
	key := fmt.Sprint("pipeline{a}", c.events.Add(1))
	incr, get := []string{"incr", key}, []string{"get", key}
	replies, _ := c.pipeline(incr, incr, get, []string{"expire", key, "1000"}, incr, []string{"persist", key}, incr, get, []string{"del", key}, get)
	if replies == nil {
		return
	}
	if c.count("RESP pipeline"); !slices.Equal(numbers(replies...), []int{1, 2, 2, 1, 3, 1, 4, 4, 1}) {
		c.r.history.violate(invariant.Linearizable, "a pipeline for %s has the replies %q", key, replies)
	}
}

// The wheel is a list of the numbers below wheelLength, in dozens of pages. Clients move some from its front to its end.
const (
	wheelLength = 200
	turnScript  = `
if redis.call('exists', KEYS[1]) == 0 then
  for i = 0, ARGV[1] - 1 do redis.call('rpush', KEYS[1], i .. string.rep(' ', 200)) end
end
for i = 1, tonumber(ARGV[2]) do redis.call('lmove', KEYS[1], KEYS[1], 'left', 'right') end`
)

func (c *redisClient) turnWheel() {
	replies, _ := c.pipeline([]string{"eval", turnScript, "1", "{wheel}", fmt.Sprint(wheelLength), fmt.Sprint(c.rng.IntN(20))}, []string{"lrange", "{wheel}", "0", "-1"})
	if replies == nil {
		return
	}
	got := numbers(replies[1])
	whole := len(got) == wheelLength
	for i, n := range got {
		whole = whole && n == (got[0]+i)%wheelLength
	}
	if c.count("RESP long list"); !whole {
		c.r.history.violate(invariant.Serializable, "the wheel has %v", got)
	}
}

// The shuttle is two lists in different partitions, each of several pages. Together they have each number below shuttleLength once.
const (
	shuttleLength = 60
	shuttleScript = `
if redis.call('exists', KEYS[1], KEYS[2]) == 0 then
  for i = 0, ARGV[1] - 1 do redis.call('rpush', KEYS[1 + i % 2], i .. string.rep(' ', 200)) end
end
redis.call('lmove', KEYS[1], KEYS[2], 'left', 'right')`
)

func (c *redisClient) shuttle() {
	lists := []string{"{here}", "{there}"}
	if c.rng.IntN(2) == 0 {
		slices.Reverse(lists)
	}
	replies, _ := c.pipeline([]string{"eval", shuttleScript, "2", lists[0], lists[1], fmt.Sprint(shuttleLength)}, []string{"lmove", lists[1], lists[1], "left", "right"},
		[]string{"multi"}, []string{"lrange", lists[0], "0", "-1"}, []string{"lrange", lists[1], "0", "-1"}, []string{"exec"})
	if replies == nil {
		return
	}
	got := numbers(replies[len(replies)-1])
	slices.Sort(got)
	if c.count("RESP lists of two partitions"); len(got) != shuttleLength || len(slices.Compact(slices.Clone(got))) != shuttleLength {
		c.r.history.violate(invariant.Serializable, "the lists of the shuttle have %v", got)
	}
}
