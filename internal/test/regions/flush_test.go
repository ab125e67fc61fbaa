package regions

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// manyKeys is more than a flush deletes one by one.
const manyKeys = 600

// fillKeys writes manyKeys keys with a prefix.
func (c *cluster) fillKeys(prefix string, valueBytes int) {
	c.t.Helper()
	var batch []client.Operation
	for i := range manyKeys {
		batch = append(batch, client.Operation{Key: fmt.Append(nil, prefix, i), Value: make([]byte, valueBytes)})
	}
	results, err := c.client.Batch(context.Background(), batch)
	for _, r := range results {
		err = errors.Join(err, r.Err)
	}
	if err != nil {
		c.t.Fatal(err)
	}
}

// withRedisKind runs a test in a cluster whose namespace default is of the kind redis, and keeps no hints.
func withRedisKind(t *testing.T, cfg sim.Config, test func(t *testing.T, c *cluster)) {
	single(t, cfg, func(t *testing.T, c *cluster) {
		c.do("namespace set default --redis")
		c.do("namespace set default --hints off")
		test(t, c)
	})
}

// wantOnly checks by each way of reading that the namespace default has some keys and no others.
func (c *cluster) wantOnly(keys ...string) {
	c.t.Helper()
	c.redis("dbsize", fmt.Sprintf(":%d\r\n", len(keys)))
	c.redis("keys *", fmt.Sprintf("*%d\r\n", len(keys)))
	c.redis("exists old1 old2 "+strings.Join(keys, " "), fmt.Sprintf(":%d\r\n", len(keys)))
	c.redis("eval return(redis.call('exists','old3')) 0", ":0")
	c.redis("get old4", "$-1")
	snapshot, err := c.client.Snapshot(context.Background(), 0)
	if err != nil {
		c.t.Fatal(err)
	}
	if found := c.records(client.At(snapshot)); len(found) != len(keys) {
		c.t.Errorf("a snapshot has %d keys, want %q", len(found), keys)
	}
}

func (c *cluster) wantReplica(name string, has, lacks string) {
	c.t.Helper()
	if _, err := c.client.Get(context.Background(), []byte(has), client.FromReplica(name)); err != nil {
		c.t.Errorf("%s lacks %s: %v", name, has, err)
	}
	if _, err := c.client.Get(context.Background(), []byte(lacks), client.FromReplica(name)); !errors.Is(err, client.ErrNotFound) {
		c.t.Errorf("%s has %s: %v", name, lacks, err)
	}
}

// node3 misses the flush, and gets later rows before the range tombstones.
func TestAReplicaMissesAFlush(t *testing.T) {
	withRedisKind(t, sim.Config{}, func(t *testing.T, c *cluster) {
		c.fillKeys("old", 1)
		time.Sleep(time.Second)
		c.Crash("node3", sim.Kill)
		time.Sleep(10 * time.Second)
		c.redis("flushdb", "+OK")
		time.Sleep(time.Second)
		c.Crash("node2", sim.Kill)
		c.Start("node3")
		time.Sleep(5 * time.Second)
		c.redis("set new 1", "+OK")
		time.Sleep(time.Second)
		c.wantOnly("new")

		c.Start("node2")
		time.Sleep(2 * time.Minute)
		c.wantReplica("node3", "new", "old1")
		for _, name := range c.nodes() {
			c.Crash(name, sim.PowerCut)
			c.Start(name)
		}
		time.Sleep(10 * time.Second)
		c.wantOnly("new")
	})
}

// The rows are large enough to move as a file. One of their sources has missed the flush.
func TestANewReplicaGetsAFlush(t *testing.T) {
	withRedisKind(t, sim.Config{}, func(t *testing.T, c *cluster) {
		c.fillKeys("old", 4<<10)
		c.fillKeys("__db@2__:kept", 4<<10)
		time.Sleep(time.Second)
		c.Crash("node2", sim.Kill)
		time.Sleep(10 * time.Second)
		c.redis("flushdb", "+OK")
		time.Sleep(time.Second)
		c.Start("node2")
		c.replaceDisk()
		c.wantReplica("node3", "__db@2__:kept1", "old1")
	})
}

func TestWatchesAndLimitsFollowAFlush(t *testing.T) {
	withRedisKind(t, sim.Config{}, func(t *testing.T, c *cluster) {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
		defer cancel()
		c.do("namespace set default --max-bytes 50000")
		defer c.mirrored("default")()
		began := time.Now()
		c.fillKeys("old", 100)
		time.Sleep(3 * time.Second)
		c.redis("set new 1", "-OOM")
		c.redis("flushdb async", "+OK")
		time.Sleep(3 * time.Second)
		c.redis("set new 1", "+OK")

		// lastEvent replays the feed, and returns the first list or error.
		lastEvent := func(keys client.Range, options ...client.CallOption) string {
			for change, err := range c.client.Watch(ctx, keys, append(options, client.FromTime(began), client.Until(time.Now()))...) {
				if err != nil {
					return err.Error()
				}
				if change.Kind == client.Listing {
					return "a list"
				}
			}
			return "the end"
		}
		for want, got := range map[string]string{
			"a list":                lastEvent(client.Range{Prefix: []byte("old")}),
			"has deleted many keys": lastEvent(client.Range{}, client.NoList()),
			"the end":               lastEvent(client.Range{Prefix: []byte("__db@2__:")}, client.NoList()),
		} {
			if !strings.Contains(got, want) {
				t.Errorf("a watch meets %q, want %q", got, want)
			}
		}
	})
}

func TestAStandbyFollowsAFlush(t *testing.T) {
	bubble(t, func(t *testing.T, start func(string, sim.Config) *cluster) {
		eu, us := start("eu", sim.Config{Redis: true}), start("us", sim.Config{Redis: true})
		eu.do("namespace set default --redis")
		eu.fillKeys("old", 1)
		eu.do("standby add us -n default", "follows")
		id := us.topology().Namespace("default").ID
		for _, from := range []*cluster{eu, us} {
			from.fillKeys("old", 1)
			from.redis("flushdb", "+OK")
			from.redis("set "+from.name+" 1", "+OK")
			from.do("standby switch -n default")
			eu.wantOnly(from.name)
			us.wantOnly(from.name)
		}
		if us.topology().Namespace("default").ID != id {
			t.Error("the standby was filled again")
		}
	})
}

func TestAScanSurvivesItsNode(t *testing.T) {
	withRedisKind(t, sim.Config{}, func(t *testing.T, c *cluster) {
		c.fillKeys("key", 1)
		conn := c.Redis("node2")
		defer conn.Close()
		reply, err := conn.Do("scan", "0", "count", "3")
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Millisecond)
		c.Crash("node2", sim.Kill)
		c.redis("scan "+strings.Split(reply, "\r\n")[2]+" count 1", "key100\r\n") // after key0, key1 and key10
	})
}

// The flush has to wait for the nodes, and a key is written again meanwhile. Another one only gets a new expiry.
func TestAFlushByScanContinuesAndSparesLaterWrites(t *testing.T) {
	for _, flags := range []string{"--hints on", "--conditional"} {
		t.Run(flags, func(t *testing.T) {
			single(t, sim.Config{}, func(t *testing.T, c *cluster) {
				c.do("namespace set default " + flags)
				c.fillKeys("old", 1)
				c.Crash("node2", sim.Kill)
				c.Crash("node3", sim.Kill)
				conn := c.Redis("node1")
				if err := conn.Send([]byte("flushdb\r\n")); err != nil {
					t.Fatal(err)
				}
				time.Sleep(20 * time.Second)
				conn.Close()
				c.Pause("node1")
				c.Start("node2")
				c.Start("node3")
				time.Sleep(15 * time.Second)
				c.do("put old5 later")
				c.do("ttl old6 1h")
				c.Resume("node1")
				time.Sleep(30 * time.Second)
				if found := c.records(); len(found) != 1 || string(found["old5"].Value) != "later" {
					t.Errorf("%d keys are left, and old5 is %q", len(found), found["old5"].Value)
				}
			})
		})
	}
}

// A standby or a restore that stops between the flush and the later write must not have the old value.
func TestTheFeedOfAPlainNamespaceHasEachDeletionOfAFlush(t *testing.T) {
	single(t, sim.Config{}, func(t *testing.T, c *cluster) {
		c.do("namespace set default --feed 1h")
		began := time.Now()
		for _, command := range []string{"set k old", "flushdb", "set k new"} {
			time.Sleep(10 * time.Second)
			c.redis(command, "+OK")
		}
		time.Sleep(10 * time.Second)
		var values []string
		for change, err := range c.client.Watch(t.Context(), client.Range{}, client.FromTime(began.Add(time.Second)), client.Until(time.Now()), client.InOrder()) {
			if err != nil {
				t.Fatal(err)
			}
			if string(change.Key) == "k" {
				values = append(values, string(change.Value))
			}
		}
		if want := []string{"old", "", "new"}; !slices.Equal(values, want) {
			t.Errorf("the feed has the values %q, want %q", values, want)
		}
	})
}

func TestBackupsKnowAFlush(t *testing.T) {
	openTarget := func(_, name string) (backup.Target, error) { return backup.OpenTarget(name, os.Getenv) }
	withRedisKind(t, sim.Config{Backups: openTarget}, func(t *testing.T, c *cluster) {
		target := t.TempDir()
		c.fillKeys("old", 1)
		c.do("backup schedule " + target + " --every 24h --continuous")
		time.Sleep(2 * time.Minute)
		c.fillKeys("archived", 1)
		time.Sleep(time.Second)
		before := time.Now().UTC().Format(time.RFC3339Nano)
		time.Sleep(time.Second)
		c.redis("flushdb", "+OK")
		c.redis("set old1 again", "+OK")
		time.Sleep(2 * time.Minute)
		c.do("backup restore " + target + " -n default --as before --at " + before)
		c.do("backup restore " + target + " -n default --as archived --at latest")
		c.do("backup create " + target + " -n default")
		c.do("backup restore " + target + " -n default --as scanned")
		for name, want := range map[string]int{"before": 2 * manyKeys, "archived": 1, "scanned": 1} {
			if found := c.records(client.Namespace(name)); len(found) != want {
				t.Errorf("the namespace %s has %d keys, want %d", name, len(found), want)
			}
		}
	})
}
