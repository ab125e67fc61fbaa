package redis_test

import (
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// With eight shards, the keys a, b, c and d are in four different ones.
const eightShards = "shards:8"

func TestCommandsAcrossShards(t *testing.T) {
	t.Parallel()
	c := redisServerWith(t, 3, eightShards)
	r, other := dial(t, c.gateways[0]), dial(t, c.gateways[1])
	r.plays("mset a 1 b 2 c 3 = OK", "msetnx c 0 d 0 = 0", "mget a b c d = [1 2 3 <nil>]", "dbsize = 3", "keys * = [a b c]", "scan 0 count 5 = [0 [a b c]]",
		"eval redis.call('incr','a');redis.call('incr','b');return(redis.call('dbsize')) 0 = 3", "mget a b = [2 3]",
		"multi = OK", "del a = QUEUED", "set d 4 = QUEUED", "dbsize = QUEUED", "keys * = QUEUED", "exec = [1 OK 3 [b c d]]",
		"select 2 = OK", "set b two = OK", "randomkey = b", "swapdb 0 2 = OK", "keys * = [b c d]", "select 0 = OK", "keys * = [b]")

	r.plays("watch a b = OK")
	other.plays("mset b changed c 1 = OK")
	r.plays("multi = OK", "set a 1 = QUEUED", "exec = <nil>", "watch b c = OK", "multi = OK", "set a 1 = QUEUED", "exec = [OK]")

	r.fill("rpush", "long", 500)
	r.plays("rename long d = OK", "llen d = 500", "exists long = 0")

	// Too large for a round, and then too many keys to be deleted one by one.
	r.want(":12000\r\n", "eval", "for i = 1, 12000 do redis.call('set', 'k' .. i, i) end return 12000", "0")
	other.plays("dbsize = 12004", "get k11999 = 11999", "flushdb = OK", "set k1 new = OK", "mget k1 k2 = [new <nil>]", "keys * = [k1]", "select 2 = OK", "dbsize = 3")
}

func TestCommandsWithinOneShardLockNothing(t *testing.T) {
	t.Parallel()
	c := redisServerWith(t, 1, eightShards)
	r := dial(t, c.gateways[0])
	r.plays("mset {a}1 1 {a}2 2 = OK", "eval return(redis.call('incr','b')) 0 = 1", "eval return(redis.call('incr','{a}1')) 1 a = 2",
		"mget b {a}1 c = [1 2 <nil>]", "blpop d e f 0.01 = <nil>")
	r.do("randomkey")
	r.do("info", "keyspace")
	const transactions = "kvasir_conditional_cross_shard_batch_size_count"
	if n := c.metric(t, transactions); n != 0 {
		t.Errorf("there were %d transactions across shards, want none", n)
	}
	r.plays("mset a 1 b 2 = OK")
	if n := c.metric(t, transactions); n != 1 {
		t.Errorf("after an MSET there were %d transactions across shards, want 1", n)
	}
}

func TestAPopAcrossShardsPrefersItsFirstKey(t *testing.T) {
	t.Parallel()
	c := redisServerWith(t, 3, eightShards)
	r, worker := dial(t, c.gateways[0]), dial(t, c.gateways[1])
	r.plays("rpush c last = 1", "rpush b first = 1", "blpop a b c 1 = [b first]", "blpop a b c 1 = [c last]", "blpop a b c 0.01 = <nil>")
	for _, wait := range [][]string{{"blpop", "a", "b", "c", "0"}, {"blmove", "c", "d", "left", "left", "0"}} {
		worker.send(resp.Encode(wait...))
		dial(t, c.gateways[1]).becomes("blocked_clients:1", "info", "clients")
		r.plays("multi = OK", "set other 1 = QUEUED", "rpush c job = QUEUED", "exec = [OK 1]")
		if reply := worker.read(); !strings.Contains(reply, "job") {
			t.Errorf("%s is answered with %q", wait, reply)
		}
	}
	r.plays("llen c = 0", "llen d = 1")
}

// Writers move money between accounts in all ways that cross shards, and readers check the sum in all such ways.
func TestConcurrentTransfersAcrossShards(t *testing.T) {
	t.Parallel()
	const writers, transfers = 12, 20
	c := redisServerWith(t, 3, eightShards)
	accounts := numbered("account%d", 6)
	dial(t, c.gateways[0]).inChunks("mset", strings.Fields(strings.Join(accounts, " 0 ")+" 0"))
	add := func(key string, by int64) client.Operation {
		return client.Operation{Key: []byte(key), Increment: true, By: by}
	}
	var all sync.WaitGroup
	for w := range writers {
		r, random := dial(t, c.gateways[w%3]), rand.New(rand.NewPCG(1, uint64(w)))
		all.Go(func() {
			for range transfers {
				i := random.IntN(len(accounts))
				from, to := accounts[i], accounts[(i+1)%len(accounts)]
				switch w % 3 {
				case 0:
					r.plays("multi = OK", "decr "+from+" = QUEUED", "incr "+to+" = QUEUED", "incr count = QUEUED")
					r.do("exec")
				case 1:
					r.do("eval", "redis.call('decr', ARGV[1]) redis.call('incr', ARGV[2]) redis.call('incr', 'count')", "0", from, to)
				default:
					_, err := c.Commit(t.Context(), []client.Operation{add(from, -1), add(to, 1), add("count", 1)}, client.Namespace("none"))
					if err != nil {
						t.Error(err)
					}
				}
				read := command("mget", accounts)
				if random.IntN(2) == 0 {
					read = append([]string{"eval_ro", "return redis.call('mget', unpack(ARGV))", "0"}, accounts...)
				}
				if reply := r.do(read...); sumOf(reply) != 0 {
					t.Errorf("%s finds %q", read[0], reply)
				}
			}
		})
	}
	all.Wait()
	dial(t, c.gateways[0]).plays(fmt.Sprint("get count = ", writers*transfers))
}

// sumOf returns the sum of an array of numbers, or -1.
func sumOf(reply string) (sum int) {
	for _, word := range strings.Fields(strings.Trim(fmt.Sprint(dump.Parse([]byte(reply))), "[]")) {
		n, err := strconv.Atoi(word)
		if err != nil {
			return -1
		}
		sum += n
	}
	return sum
}

// Programs write a record, and then announce it.
func TestAPipelineKeepsItsOrderAcrossShards(t *testing.T) {
	t.Parallel()
	c := redisServerWith(t, 3, eightShards)
	writer, reader := dial(t, c.gateways[0]), dial(t, c.gateways[1])
	keys := []string{"a", "b", "c", "d", "e", "f"}
	done := make(chan struct{})
	go func() {
		defer close(done)
		for n := range 60 {
			written := keys[:2+n%2*4] // in turn one after the other, and as a transaction
			var pipeline []byte
			for _, key := range written {
				pipeline = append(pipeline, resp.Encode("incr", key)...)
			}
			writer.send(pipeline)
			for range written {
				writer.read()
			}
		}
	}()
	for running := true; running; {
		select {
		case <-done:
			running = false
		default:
		}
		announced, stored := sumOf(reader.do("mget", "b")), sumOf(reader.do("mget", "a"))
		if announced > stored {
			t.Fatalf("b has %d, and then a has %d", announced, stored)
		}
	}
	reader.plays("mget a b f = [60 60 30]")
}
