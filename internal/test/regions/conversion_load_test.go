package regions

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// keepDoing repeats a function until the result is called.
func keepDoing(pause time.Duration, do func(i int)) (stop func()) {
	var stopped atomic.Bool
	var running sync.WaitGroup
	running.Go(func() {
		for i := 0; !stopped.Load(); i++ {
			do(i)
			time.Sleep(pause)
		}
	})
	return func() {
		stopped.Store(true)
		running.Wait()
	}
}

// keepSending repeats some Redis commands, all of which have to succeed.
func (c *cluster) keepSending(commands ...[]string) (stop func()) {
	conn := c.Redis("node2")
	end := keepDoing(200*time.Millisecond, func(int) {
		for _, args := range commands {
			if reply, err := conn.Do(args...); err != nil || reply[0] == '-' {
				c.t.Errorf("%.60s: %q, %v", args, reply, err)
			}
		}
	})
	return func() {
		end()
		conn.Close()
	}
}

// madeUpKey is a script like those of BullMQ, which use keys that are not among their KEYS.
func madeUpKey(counter, prefix string) []string {
	return []string{"EVAL", "return redis.call('HSET', ARGV[1] .. redis.call('INCR', KEYS[1]), 'data', 'x')", "1", counter, prefix}
}

func TestAConversionThatWouldBreakScriptsNamesARuleThatWorks(t *testing.T) {
	single(t, sim.Config{}, func(t *testing.T, c *cluster) {
		c.do("namespace set default --redis")
		stop := c.keepSending(madeUpKey("bull:mail:id", "bull:mail:"), madeUpKey("bull:video:id", "bull:video:"))
		defer stop()
		before := *c.topology().Namespace("default")
		c.refuses("namespace set default --partition tag --dry-run", "FAIL: it uses a key that is not among its KEYS", "--partition prefix:::2")
		c.refuses("namespace set default --partition tag --ttl 1h", "EVAL", "--partition prefix:::2", "--force")
		if after := *c.topology().Namespace("default"); after != before {
			t.Errorf("a refusal has changed %+v to %+v", before, after)
		}
		c.do("namespace set default --partition prefix:::2")
		time.Sleep(time.Second)
	})
}

func TestAConversionIsRefusedForEachRequestThatWouldFail(t *testing.T) {
	multi := func(keys, valueBytes int) (commands [][]string) {
		for i := range keys {
			commands = append(commands, []string{"SET", fmt.Sprint("token", i), strings.Repeat("v", valueBytes)})
		}
		return slices.Concat([][]string{{"MULTI"}}, commands, [][]string{{"EXEC"}})
	}
	redis := func(commands ...[]string) func(*cluster) func() {
		return func(c *cluster) func() { return c.keepSending(commands...) }
	}
	library := func(do func(ctx context.Context, c *client.Client) error) func(*cluster) func() {
		return func(c *cluster) func() {
			return keepDoing(200*time.Millisecond, func(int) {
				if err := do(c.t.Context(), c.client); err != nil {
					c.t.Error(err)
				}
			})
		}
	}
	for name, test := range map[string]struct {
		load       func(*cluster) (stop func())
		rule, text string
	}{
		"many keys":    {redis(multi(101, 1)...), "tag", "more than 100 keys). With --shards, every request continues to work. To convert"},
		"large values": {redis(multi(5, 900_000)...), "tag", "too large for a transaction"},
		"keys and pages": {func(c *cluster) func() {
			eval := []string{"EVAL", "for _, k in ipairs(KEYS) do redis.call('LSET', k, 0, redis.call('TIME')[2]) end", "60"}
			for i := range 60 {
				c.redis(fmt.Sprint("RPUSH list", i, strings.Repeat(" "+strings.Repeat("v", 200), 60)), ":60")
				eval = append(eval, fmt.Sprint("list", i))
			}
			return c.keepSending(eval)
		}, "tag", "its collections are too large"},
		"a count": {redis([]string{"EVAL", "return redis.call('DBSIZE')", "0"}), "tag", "DBSIZE within"},
		"a random key": {func(c *cluster) func() {
			c.redis("SET k v", "+OK")
			return c.keepSending([]string{"EVAL", "return redis.call('RANDOMKEY')", "0"})
		}, "tag", "DBSIZE within"},
		"empty queue": {redis([]string{"LPOP", "queue"}), "key", "collections need a partition rule other than key). With --shards, every request continues to work. With --partition"},
		"scan in a transaction": {library(func(ctx context.Context, c *client.Client) error {
			err := c.Transaction(ctx, func(tx *client.Transaction) error {
				_, err := tx.Scan(ctx, client.Range{Prefix: []byte("user/7/")})
				tx.Increment([]byte("user/7/scans"), 1)
				return err
			})
			if e, ok := errors.AsType[*client.Error](err); ok && e.Reason == "NOT_ONE_PARTITION" { // after the forced conversion
				return nil
			}
			return err
		}), "tag", "--partition prefix:/:2"},
		"call of Redis": {library(func(ctx context.Context, c *client.Client) error {
			_, err := c.Redis(ctx, client.RedisCall{Key: []byte("q.a"), Writes: true, Commands: [][]string{{"LMOVE", "q.a", "q.b", "LEFT", "LEFT"}}})
			return err
		}), "tag", "--partition prefix:.:1"},
	} {
		t.Run(name, func(t *testing.T) {
			single(t, sim.Config{DiskBytes: 256 << 20}, func(t *testing.T, c *cluster) { // the copy of the large values has to fit
				c.do("namespace set default --redis")
				stop := test.load(c)
				c.refuses("namespace set default --observe 1s --partition "+test.rule, test.text)
				c.do("namespace set default --observe 1s --dry-run --force --partition "+test.rule, "FAIL")
				c.do("namespace set default --force --wait=false --partition " + test.rule)
				stop()
				c.awaitOperation()
			})
		})
	}
}

func TestAConversionIsRefusedForQuorumsWithPlaces(t *testing.T) {
	threeByThree(t, func(t *testing.T, c *cluster) {
		stop := keepDoing(200*time.Millisecond, func(int) { c.do("put k 1 --w quorum@local") })
		c.refuses("namespace set default --conditional --observe 1s", "quorum@local")
		stop()
	})
}

// The source takes a pipeline in one round, and the target needs a round for each key.
func TestAConversionEndsUnderALoadThatOutrunsTheCopier(t *testing.T) {
	slow.Long(t)
	single(t, sim.Config{}, func(t *testing.T, c *cluster) {
		const clients, keys, keySets = 4, 512, 16
		c.do("namespace set default --redis")
		c.Net.SetLatency(func(from, to string) (base, jitter time.Duration) { return 60 * time.Millisecond, 0 })
		c.do("namespace set default --partition tag --force --wait=false")
		keyOf := func(client, i, key int) string { return fmt.Sprint(client, "/", i%keySets, "/", key) }
		var last [clients]int
		var stops []func()
		for client := range clients {
			conn := c.Redis("node1")
			defer conn.Close()
			stop := keepDoing(0, func(i int) {
				if c.topology().Namespace("default").Partition.String() != "none" {
					time.Sleep(time.Second)
					return
				}
				var pipeline []byte
				for key := range keys {
					pipeline = append(pipeline, resp.Encode("SET", keyOf(client, i, key), fmt.Sprint(i))...)
				}
				if err := conn.Send(pipeline); err != nil {
					t.Error(err)
				}
				for range keys {
					if reply, err := conn.Receive(); reply != "+OK\r\n" {
						t.Errorf("a write during the conversion: %q, %v", reply, err)
						return
					}
				}
				last[client] = i
			})
			defer stop()
			stops = append(stops, stop)
		}
		c.eventually("operation show "+c.lastOperation(), "each node writes at most")
		c.awaitOperation()
		for _, stop := range stops {
			stop()
		}
		stored := c.records()
		for client, i := range last {
			for key := range keys {
				if got := stored[keyOf(client, i, key)].Value; string(got) != fmt.Sprint(i) {
					t.Fatalf("key %s has %q, and %d was acknowledged", keyOf(client, i, key), got, i)
				}
			}
		}
	})
}

// The keys grow at their end, like those of a log, and faster than the scan may copy.
func TestAConversionEndsWhileKeysAreAppended(t *testing.T) {
	slowScan := func(cfg *node.Config) { cfg.MoveBytesPerSecond = 64 << 10 }
	single(t, sim.Config{Node: slowScan}, func(t *testing.T, c *cluster) {
		c.do("namespace set default --redis")
		value, written := make([]byte, 20_000), 0
		stop := keepDoing(200*time.Millisecond, func(i int) {
			if _, err := c.client.Put(context.Background(), fmt.Appendf(nil, "log%06d", i), value); err != nil {
				t.Error(err)
			}
			written++
		})
		defer stop()
		time.Sleep(20 * time.Second)
		c.do("namespace set default --partition tag --force --wait=false")
		c.awaitOperation()
		stop()
		if stored := len(c.records()); stored != written {
			t.Errorf("%d of %d keys are stored", stored, written)
		}
	})
}

// throttle gives all nodes a rate for the namespace default, as the leader does, until the result is called.
func (c *cluster) throttle(rate uint64) (stop func()) {
	request := &adminv1.ThrottleRequest{NamespaceId: c.topology().Namespace("default").ID, Rate: rate}
	return keepDoing(time.Second, func(int) {
		for _, node := range c.nodes() {
			if _, err := adminv1.NewCopierServiceClient(c.Conn(node)).Throttle(context.Background(), request); err != nil {
				c.t.Error(err)
			}
		}
	})
}

// Many large writers are held to the rate. Beside them, transactions that compete for two keys and single puts all succeed.
func TestAThrottleBoundsTheRateAndFailsNoWrite(t *testing.T) {
	slow.Long(t)
	single(t, sim.Config{}, func(t *testing.T, c *cluster) {
		const rate, keys, seconds = 200, 100, 40
		c.do("namespace set default --redis --partition tag")
		defer c.throttle(rate)()
		time.Sleep(time.Second)
		mset := []string{"MSET"}
		for key := range keys {
			mset = append(mset, fmt.Sprint("{a}", key), "1")
		}
		var written atomic.Int64
		for range 12 {
			conn := c.Redis("node2")
			defer conn.Close()
			defer keepDoing(0, func(int) {
				if reply, err := conn.Do(mset...); reply != "+OK\r\n" {
					t.Errorf("MSET: %q, %v", reply, err)
					time.Sleep(time.Second)
				}
				written.Add(keys)
			})()
		}
		for range 8 {
			defer c.keepSending([]string{"EVAL", "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])", "2", "x", "y"})()
		}
		defer keepDoing(100*time.Millisecond, func(int) { c.do("put single 1") })()
		time.Sleep(seconds * time.Second)
		if got := written.Load() / seconds; got > rate || got < rate/4 {
			t.Errorf("at a rate of %d, the large writers have written %d keys a second", rate, got)
		}
	})
}

// During a hold, the source answers no question about a note.
func TestAConversionEndsAmongFrequentRenames(t *testing.T) {
	single(t, sim.Config{}, func(t *testing.T, c *cluster) {
		c.do("namespace set default --redis")
		stop := c.keepSending([]string{"SET", "{t}new", "1"}, []string{"RENAME", "{t}new", "{t}current"})
		defer stop()
		c.do("namespace set default --partition tag --observe 1s --wait=false")
		c.awaitStage("default", topology.Held)
		time.Sleep(2 * time.Second)
		if rule := c.topology().Namespace("default").Partition; rule.String() != "tag" {
			t.Errorf("after the first hold, the rule is %s", rule)
		}
	})
}

// keepLocking has some clients send commands that lock their partition, one right after the other. Each increments {a}m and {a}n. The result
// stops them, and returns how many there were.
func (c *cluster) keepLocking(clients int, latency time.Duration) (stop func() int64) {
	const large = "redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[2]) return string.rep('x', 1100000)" // its reply exceeds a round
	c.Net.SetLatency(func(string, string) (base, jitter time.Duration) { return latency, 0 })
	var counted atomic.Int64
	var stops []func()
	for range clients {
		conn := c.Redis("node1")
		stops = append(stops, keepDoing(0, func(int) {
			if reply, err := conn.Do("EVAL", large, "2", "{a}m", "{a}n"); err != nil || reply[0] != '$' {
				c.t.Errorf("%.400q, %v", reply, err)
				time.Sleep(time.Second)
			}
			counted.Add(1)
		}), func() { conn.Close() })
	}
	return func() int64 {
		for _, stop := range stops {
			stop()
		}
		return counted.Load()
	}
}

func TestAConversionEndsAmongLargeCommands(t *testing.T) {
	slow.Long(t)
	single(t, sim.Config{}, func(t *testing.T, c *cluster) {
		c.do("namespace set default --redis")
		stop := c.keepLocking(1, 100*time.Millisecond)
		defer stop()
		c.do("namespace set default --partition tag --observe 1s --wait=false")
		c.awaitOperation()
		c.redis("GET {a}n", fmt.Sprintf("\r\n%d\r\n", stop()))
	})
}

// The watch begins again at each of its watermarks. It must get every command whole, and never more than a few between two watermarks.
func TestWatermarksFallBetweenLargeCommands(t *testing.T) {
	single(t, sim.Config{}, func(t *testing.T, c *cluster) {
		c.do("namespace set default --redis")
		time.Sleep(10 * time.Second) // the feed begins some seconds after the switch
		from, counts, atWatermark := client.FromTime(time.Now()), map[string]int{}, 0
		stop := c.keepLocking(2, 30*time.Millisecond)
		defer stop()
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		for atWatermark < 30 && !t.Failed() {
			for change, err := range c.client.Watch(ctx, client.Range{}, from, client.InOrder(), client.NoList()) {
				if err != nil {
					t.Fatal(err)
				}
				if change.Kind == client.Stored {
					counts[string(change.Key)]++
					if string(change.Value) != fmt.Sprint(counts[string(change.Key)]) {
						t.Errorf("change %d of %s has the value %s", counts[string(change.Key)], change.Key, change.Value)
					}
				} else if change.Kind == client.Watermark && counts["{a}m"]+counts["{a}n"] > 2*atWatermark {
					if counts["{a}m"] != counts["{a}n"] || counts["{a}n"] > atWatermark+2 {
						t.Errorf("after a watermark at command %d, the next one comes at %v", atWatermark, counts)
					}
					from, atWatermark = client.From(change.Token), counts["{a}n"]
					break
				}
			}
		}
	})
}

// A write waits in a node that is paused, while its client repeats it at another node, and writes again.
func TestAWriteThatIsLateStaysOutAfterAConversion(t *testing.T) {
	for _, flags := range []string{"--redis", "--conditional"} {
		t.Run(flags, func(t *testing.T) {
			single(t, sim.Config{}, func(t *testing.T, c *cluster) {
				c.do("namespace set default " + flags)
				c.Net.SetLatency(func(string, string) (base, jitter time.Duration) { return 10 * time.Millisecond, 0 })
				for i, paused := range c.nodes() {
					other, ended := c.nodes()[(i+1)%3], sync.WaitGroup{}
					var keys []string
					for n := range 12 { // the pause finds them in each phase, at the paused node or on their way to it
						key := fmt.Sprint(paused, n)
						keys = append(keys, key)
						ended.Go(func() {
							_, _, _ = c.writeBy(time.Now().Add(500*time.Millisecond), []string{paused, other}[n%2], http.MethodPut, "/v1/kv/default/"+key, "old")
						})
						time.Sleep(5 * time.Millisecond)
					}
					c.Pause(paused)
					time.Sleep(time.Second)
					var repeated sync.WaitGroup
					for _, key := range keys {
						repeated.Go(func() {
							for range 10 {
								if status, _, _ := c.writeBy(time.Now().Add(time.Second), other, http.MethodPut, "/v1/kv/default/"+key, "new"); status == http.StatusOK {
									return
								}
								time.Sleep(time.Second)
							}
							t.Errorf("%s takes no write of %s", other, key)
						})
					}
					repeated.Wait()
					c.Resume(paused)
					ended.Wait()
					time.Sleep(20 * time.Second)
				}
				for key, r := range c.records() {
					if string(r.Value) != "new" {
						t.Errorf("%s has gone back to %q", key, r.Value)
					}
				}
			})
		})
	}
}
