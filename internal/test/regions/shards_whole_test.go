package regions

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// These tests read a sharded namespace in every way, while it takes transactions across shards of every form.

const (
	// spreadKeys is how many keys a MULTI or an MSET writes, and among how many a hash is renamed.
	spreadKeys = 4
	// flushedKeys is more than a flush deletes one by one. They are in database 1.
	flushedKeys   = 300
	flushedPrefix = "__db@1__:"
	hashFields    = 60
	largeKeys     = 10
)

// crossLoad runs transactions across the shards of the namespace default. Each has to succeed.
type crossLoad struct {
	c     *cluster
	stops []func()
	// rounds has how often each form of transaction has run. It may be read after stop.
	rounds map[string]*int
}

// startCrossLoad makes the network slow, so that nearly always some transaction is under way.
func (c *cluster) startCrossLoad() *crossLoad {
	l := &crossLoad{c: c, rounds: map[string]*int{}}
	hset := "hset hash0"
	for i := range hashFields {
		hset += fmt.Sprintf(" field%d %0200d", i, i)
	}
	c.redis(hset, fmt.Sprint(":", hashFields))
	c.Net.SetLatency(func(string, string) (base, jitter time.Duration) { return 3 * time.Millisecond, 4 * time.Millisecond })
	l.repeat("multi", "node1", 150*time.Millisecond, func(int) [][]string {
		return [][]string{{"multi"}, {"incr", "count0"}, {"incr", "count1"}, {"incr", "count2"}, {"incr", "count3"}, {"exec"}}
	})
	l.repeat("mset", "node2", 150*time.Millisecond, func(i int) [][]string { return [][]string{mset("same", spreadKeys, i)} })
	l.repeat("rename", "node3", 300*time.Millisecond, func(i int) [][]string {
		return [][]string{{"rename", fmt.Sprint("hash", i%spreadKeys), fmt.Sprint("hash", (i+1)%spreadKeys)}}
	})
	l.repeat("flush", "node1", 1500*time.Millisecond, func(i int) [][]string {
		if i%2 == 0 {
			return [][]string{{"select", "1"}, mset("key", flushedKeys, i)}
		}
		return [][]string{{"flushdb"}}
	})
	l.repeat("large", "node2", 3*time.Second, largeCommand)
	return l
}

// largeCommand returns one that no round can take. At full size, each shard stores its writes in several rounds. Otherwise only its reply
// is too long, which costs much less.
func largeCommand(value int) [][]string {
	if slow.FullSize() {
		script := `for i = 1, ARGV[1] do redis.call('SET', 'large' .. (i - 1), ARGV[2] .. string.rep(' ', 900000)) end`
		return [][]string{{"eval", script, "0", strconv.Itoa(largeKeys), strconv.Itoa(value)}}
	}
	longReply := []string{"eval", "return string.rep(' ', ARGV[1])", "0", strconv.Itoa(partition.MaxReplyBytes)}
	return [][]string{{"multi"}, longReply, mset("large", largeKeys, value), {"exec"}}
}

func mset(prefix string, keys, value int) []string {
	words := []string{"mset"}
	for i := range keys {
		words = append(words, fmt.Sprint(prefix, i), strconv.Itoa(value))
	}
	return words
}

func (l *crossLoad) repeat(form, node string, pause time.Duration, commands func(i int) [][]string) {
	conn, rounds := l.c.Redis(node), new(int)
	stop := keepDoing(pause, func(i int) {
		for _, words := range commands(i) {
			if reply, err := conn.Do(words...); err != nil || reply[0] == '-' {
				l.c.t.Errorf("%.60s: %q, %v", words, reply, err)
			}
		}
		*rounds++
	})
	l.rounds[form] = rounds
	l.stops = append(l.stops, sync.OnceFunc(func() {
		stop()
		conn.Close()
	}))
}

func (l *crossLoad) stop() {
	var all sync.WaitGroup
	for _, stop := range l.stops {
		all.Go(stop)
	}
	all.Wait()
}

// keyspace has the values of a namespace under a crossLoad.
type keyspace map[string]string

// shortened removes the padding of a large value.
func shortened(value []byte) string { return strings.TrimSpace(string(value[:min(len(value), 32)])) }

func (c *cluster) keyspace(options ...client.CallOption) keyspace {
	c.t.Helper()
	found := keyspace{}
	for key, r := range c.records(options...) {
		found[key] = shortened(r.Value)
	}
	return found
}

// summary returns how many keys each form of transaction has left with each value.
func (k keyspace) summary() map[string]map[string]int {
	forms := map[string]map[string]int{}
	for key, value := range k {
		form := strings.TrimRight(key, "0123456789")
		if forms[form] == nil {
			forms[form] = map[string]int{}
		}
		forms[form][value]++
	}
	return forms
}

// wantWholeTransactions checks that the keys of each form have one value, and that none is missing.
func (c *cluster) wantWholeTransactions(what string, k keyspace) {
	c.t.Helper()
	counts := map[string]int{"count": spreadKeys, "same": spreadKeys, "large": largeKeys, "hash": 1, flushedPrefix + "key": flushedKeys}
	forms := k.summary()
	isWhole := forms["hash"] != nil
	for form, values := range forms {
		isWhole = isWhole && slices.Equal(slices.Collect(maps.Values(values)), []int{counts[form]})
	}
	if !isWhole {
		c.t.Errorf("%s has parts of transactions: %v", what, forms)
	}
}

// wantPages checks that the hash of a namespace has its pages.
func (c *cluster) wantPages(namespace string) {
	c.t.Helper()
	for _, key := range c.scanned(client.Range{Prefix: []byte("hash")}, client.Namespace(namespace)) {
		call := client.RedisCall{Key: []byte(key), Commands: [][]string{{"hgetall", key}}}
		if reply, err := c.client.Redis(c.t.Context(), call, client.Namespace(namespace)); strings.Count(string(reply), "field") != hashFields {
			c.t.Errorf("%s of namespace %s has %.100q: %v", key, namespace, reply, err)
		}
	}
}

// wantAcknowledged checks that a cluster has the result of all transactions, each of them once.
// REQUIRES: the load is stopped.
func (l *crossLoad) wantAcknowledged(what string, k keyspace) {
	l.c.t.Helper()
	l.c.wantWholeTransactions(what, k)
	if l.c.metric("kvasir_conditional_large_programs_total") == 0 {
		l.c.t.Error("no command was large")
	}
	flushed := ""
	if last := *l.rounds["flush"] - 1; last%2 == 0 {
		flushed = strconv.Itoa(last)
	}
	for key, want := range map[string]string{
		"count0":               strconv.Itoa(*l.rounds["multi"]),
		"same0":                strconv.Itoa(*l.rounds["mset"] - 1),
		"large0":               strconv.Itoa(*l.rounds["large"] - 1),
		flushedPrefix + "key0": flushed,
		fmt.Sprint("hash", *l.rounds["rename"]%spreadKeys): fmt.Sprintf("(hash of %d)", hashFields),
	} {
		if got := k[key]; got != want {
			l.c.t.Errorf("in %s, %s is %q, want %q", what, key, got, want)
		}
	}
}

func withShards(t *testing.T, cfg sim.Config, test func(t *testing.T, c *cluster)) {
	cfg.Vnodes = shardedRing
	single(t, cfg, func(t *testing.T, c *cluster) {
		c.do("namespace set default --redis --partition shards:4")
		test(t, c)
	})
}

// followInOrder checks the state at each timestamp of an ordered watch, and returns the last one. It applies range tombstones only to their
// own shards, so a flush is whole only if those of all shards stand together.
func (c *cluster) followInOrder(what string, from, until time.Time) keyspace {
	rule := c.topology().Namespace("default").Partition
	found, versions, at := keyspace{}, map[string]client.Version{}, uint64(0)
	for change, err := range c.client.Watch(context.Background(), client.Range{}, client.FromTime(from), client.Until(until), client.NoList(), clientopt.RangeTombstones()) {
		if err != nil {
			c.t.Errorf("%s: %v", what, err)
			break
		}
		if len(found) > 0 && (change.Timestamp != at || change.Kind == client.Watermark) {
			c.wantWholeTransactions(what, found)
		}
		at = change.Timestamp
		key := string(change.Key)
		if change.Kind == client.Watermark || change.Version.Compare(versions[key]) <= 0 {
			continue
		}
		versions[key] = change.Version
		switch {
		case partition.IsTombstonesKey(change.Key):
			tombstones, shard := partition.DecodeRangeTombstones(change.Value), rule.ShardOf(change.Key)
			maps.DeleteFunc(found, func(key, _ string) bool { return rule.ShardOf([]byte(key)) == shard && tombstones.At([]byte(key)) != 0 })
		case change.Kind == client.Deleted:
			delete(found, key)
		default:
			found[key] = shortened(change.Value)
		}
	}
	return found
}

func TestWatchesAndScansHaveWholeTransactionsAcrossShards(t *testing.T) {
	withShards(t, sim.Config{}, func(t *testing.T, c *cluster) {
		c.do("config set max_feed_bytes 1GiB")
		c.do("namespace set default --feed 10m")
		time.Sleep(15 * time.Second)
		began, until := time.Now(), time.Now().Add(10*time.Second)
		var live keyspace
		var watching sync.WaitGroup
		watching.Go(func() { live = c.followInOrder("a watch", began, until) })
		defer watching.Wait()
		defer c.mirrored("default")()
		l := c.startCrossLoad()
		defer l.stop()
		for time.Since(began) < 5*time.Second {
			c.wantWholeTransactions("a scan", c.keyspace())
			time.Sleep(100 * time.Millisecond)
		}
		l.stop()
		watching.Wait()
		l.wantAcknowledged("a watch", live)
		time.Sleep(20 * time.Second)
		l.wantAcknowledged("a watch of the past", c.followInOrder("a watch of the past", began, until))
		l.wantAcknowledged("a scan", c.keyspace())
	})
}

func TestBackupsHaveWholeTransactionsAcrossShards(t *testing.T) {
	openTarget := func(_, name string) (backup.Target, error) { return backup.OpenTarget(name, os.Getenv) }
	withShards(t, sim.Config{Backups: openTarget}, func(t *testing.T, c *cluster) {
		archive, once := t.TempDir(), t.TempDir()
		c.do("backup schedule " + archive + " --every 24h --continuous")
		time.Sleep(2 * time.Minute)
		l := c.startCrossLoad()
		defer l.stop()
		began := time.Now()
		time.Sleep(time.Second)
		c.do("backup create " + once + " -n default")
		time.Sleep(time.Until(began.Add(4 * time.Second)))
		l.stop()
		time.Sleep(2 * time.Minute)
		restore := func(name, flags, rule string) keyspace {
			c.do("backup restore -n default --as " + name + " " + flags)
			if got := c.topology().Namespace(name).Partition.String(); got != rule {
				t.Errorf("namespace %s has the rule %s, want %s", name, got, rule)
			}
			c.wantPages(name)
			return c.keyspace(client.Namespace(name))
		}
		c.wantWholeTransactions("a backup", restore("once", once, "shards:4"))
		l.wantAcknowledged("the archive", restore("latest", archive+" --at latest --partition shards:3", "shards:3"))
		at := began.Add(2500 * time.Millisecond).UTC().Format(time.RFC3339Nano)
		c.wantWholeTransactions("a point in time", restore("point", archive+" --partition none --at "+at, "none"))
	})
}

func TestAStandbyHasWholeTransactionsAcrossShards(t *testing.T) {
	bubble(t, func(t *testing.T, start func(string, sim.Config) *cluster) {
		eu, us := start("eu", sim.Config{Redis: true, Vnodes: shardedRing}), start("us", sim.Config{Redis: true})
		eu.do("namespace set default --redis --partition shards:4")
		eu.do("standby add us -n default", "follows")
		id := us.topology().Namespace("default").ID
		l := eu.startCrossLoad()
		defer l.stop()
		time.Sleep(2 * time.Second)
		for began := time.Now(); time.Since(began) < 3*time.Second; time.Sleep(200 * time.Millisecond) {
			us.wantWholeTransactions("the standby", us.keyspace())
		}
		l.stop()
		eu.do("standby switch -n default")
		l.wantAcknowledged("the new primary", us.keyspace())
		us.wantPages("default")
		if ns := us.topology().Namespace("default"); ns.ID != id || ns.Partition.Shards() != 4 {
			t.Errorf("the standby was filled again, or has the rule %s", ns.Partition)
		}
	})
}

// A target that could not follow a flush would be filled again at each one, and the conversion would never end.
func TestAConversionUnderTransactionsAcrossShards(t *testing.T) {
	for i, rules := range [][2]string{{"shards:4", "shards:3"}, {"none", "shards:4"}, {"shards:4", "none"}} {
		t.Run(rules[0]+" to "+rules[1], func(t *testing.T) {
			if i > 0 {
				slow.Long(t)
			}
			single(t, sim.Config{Vnodes: shardedRing}, func(t *testing.T, c *cluster) {
				c.do("namespace set default --redis --partition " + rules[0])
				l := c.startCrossLoad()
				defer l.stop()
				c.do("namespace set default --observe 1s --partition "+rules[1], "default-before")
				time.Sleep(time.Second)
				l.stop()
				l.wantAcknowledged("the converted namespace", c.keyspace())
				c.wantPages("default")
			})
		})
	}
}
