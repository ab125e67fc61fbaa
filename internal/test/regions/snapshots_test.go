package regions

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// wideAccounts are more than the first page of a scan has.
const wideAccounts = 1200

func wideAccount(i int) []byte { return fmt.Appendf(nil, "account%04d{%d}", i, i%7) }

// outerAccounts are those that transfers use. They are on different pages of a scan.
var outerAccounts = [][]byte{wideAccount(0), wideAccount(1), wideAccount(2), wideAccount(wideAccounts - 2), wideAccount(wideAccounts - 1)}

// openBank creates the namespace bank, whose accounts have 0 together.
func (c *cluster) openBank(flags string) {
	c.t.Helper()
	c.do("namespace create bank " + flags)
	var accounts []client.Operation
	for i := range wideAccounts {
		accounts = append(accounts, client.Operation{Key: wideAccount(i), Value: []byte("0")})
	}
	results, err := c.client.Batch(c.t.Context(), accounts, inBank)
	for _, r := range results {
		err = errors.Join(err, r.Err)
	}
	if err != nil {
		c.t.Fatal(err)
	}
}

var inBank = client.Namespace("bank")

// keepTransferring moves money between the outer accounts. A transfer may fail.
func (c *cluster) keepTransferring() (stop func()) {
	rng := rand.New(rand.NewPCG(1, 2))
	return keepDoing(3*time.Millisecond, func(i int) {
		pair := rng.Perm(len(outerAccounts))
		_, _ = c.client.Commit(context.Background(), []client.Operation{
			{Key: outerAccounts[pair[0]], Increment: true, By: -int64(i)}, {Key: outerAccounts[pair[1]], Increment: true, By: int64(i)},
		}, inBank)
	})
}

// balances has the values of accounts.
type balances map[string]string

func (c *cluster) wantWhole(what string, found balances) {
	c.t.Helper()
	sum := 0
	for _, value := range found {
		n, _ := strconv.Atoi(value)
		sum += n
	}
	if sum != 0 {
		c.t.Fatalf("in %s, %d accounts have %d together", what, len(found), sum)
	}
}

// slowly collects records, and pauses after the first one.
func (c *cluster) slowly(records iter.Seq2[client.Record, error]) balances {
	c.t.Helper()
	found := balances{}
	for rec, err := range records {
		if err != nil {
			c.t.Fatal(err)
		}
		if found[string(rec.Key)] = string(rec.Value); len(found) == 1 {
			time.Sleep(20 * time.Millisecond)
		}
	}
	return found
}

func forEachRule(t *testing.T, test func(t *testing.T, flags string)) {
	for _, rule := range []string{"key", "tag", "none"} {
		t.Run(rule, func(t *testing.T) { test(t, "--conditional --partition "+rule) })
	}
}

func TestWatchesAndMirrorsHaveWholeTransactions(t *testing.T) {
	forEachRule(t, func(t *testing.T, flags string) {
		bubble(t, func(t *testing.T, start func(string, sim.Config) *cluster) {
			c := start("eu", sim.Config{})
			c.openBank(flags + " --feed 10m")
			c.Net.SetLatency(func(string, string) (time.Duration, time.Duration) { return 2 * time.Millisecond, 2 * time.Millisecond })
			defer c.keepTransferring()()
			time.Sleep(time.Second)
			past := time.Now()
			for _, until := range []client.CallOption{client.UntilNow(), client.Until(past), client.Until(time.Now().Add(3 * time.Second))} {
				c.watchWhole(until)
			}
			mirror, err := c.client.Mirror(t.Context(), client.Range{}, inBank)
			if err != nil {
				t.Fatal(err)
			}
			defer mirror.Close()
			rounds := 0
			for range mirror.Changes(t.Context()) {
				found := balances{}
				for rec := range mirror.All() {
					found[string(rec.Key)] = string(rec.Value)
				}
				c.wantWhole("a mirror", found)
				if rounds++; rounds == 8 {
					break
				}
			}
			if rounds < 8 {
				t.Errorf("the mirror has ended: %v", mirror.Err())
			}
		})
	})
}

// watchWhole checks the list of a watch, and the copy at each watermark.
func (c *cluster) watchWhole(until client.CallOption) {
	c.t.Helper()
	found, versions := balances{}, map[string]client.Version{}
	for change, err := range c.client.Watch(c.t.Context(), client.Range{}, inBank, client.FromStart(), until) {
		switch key := string(change.Key); {
		case err != nil:
			c.t.Fatal(err)
		case change.Kind == client.Listed || change.Kind == client.Watermark:
			c.wantWhole("a watch at "+change.Kind.String(), found)
		case change.Kind == client.Stored && change.Version.Compare(versions[key]) >= 0:
			found[key], versions[key] = string(change.Value), change.Version
		}
	}
	if len(found) != wideAccounts {
		c.t.Errorf("a watch has %d accounts", len(found))
	}
}

// The changes before a snapshot follow its list, and put back what it has deleted. No watermark must show that.
func TestAWatchHasNoWatermarkBeforeItsSnapshot(t *testing.T) {
	bubble(t, func(t *testing.T, start func(string, sim.Config) *cluster) {
		c := start("eu", sim.Config{})
		c.do("namespace create bank --conditional --feed 10m")
		time.Sleep(10 * time.Second)
		c.do("put old 1 -n bank")
		time.Sleep(2 * time.Second)
		if _, err := c.client.Commit(t.Context(), []client.Operation{{Key: []byte("old"), Delete: true}, {Key: []byte("new"), Value: []byte("1")}}, inBank); err != nil {
			t.Fatal(err)
		}
		present := map[string]bool{}
		for change, err := range c.client.Watch(t.Context(), client.Range{}, inBank, client.FromStart(), client.Until(time.Now().Add(2*time.Second))) {
			switch {
			case err != nil:
				t.Fatal(err)
			case change.Kind == client.Watermark && present["old"] == present["new"]:
				t.Fatalf("at a watermark the copy has %v", present)
			}
			present[string(change.Key)] = change.Kind == client.Stored
		}
	})
}

func TestAScanOverHTTPIsASnapshot(t *testing.T) {
	bubble(t, func(t *testing.T, start func(string, sim.Config) *cluster) {
		c := start("eu", sim.Config{Node: func(cfg *node.Config) { cfg.HTTPListen = strings.Replace(cfg.Listen, ":7400", ":7405", 1) }})
		c.openBank("--conditional")
		c.Net.SetLatency(func(string, string) (time.Duration, time.Duration) { return 2 * time.Millisecond, 2 * time.Millisecond })
		defer c.keepTransferring()()
		for range 5 {
			reply, err := c.web().Get("http://" + c.Host("node1") + ":7405/v1/scan/bank")
			if err != nil {
				t.Fatal(err)
			}
			found := balances{}
			for lines := json.NewDecoder(reply.Body); lines.More(); {
				var line struct{ Key, Value string }
				if err := lines.Decode(&line); err != nil {
					t.Fatal(err)
				}
				found[line.Key] = line.Value
			}
			reply.Body.Close()
			if c.wantWhole("a scan", found); len(found) != wideAccounts {
				t.Fatalf("a scan has %d accounts", len(found))
			}
		}
	})
}

func TestAMirrorThatWouldTearHasToBeAskedFor(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		eu.do("namespace create bank --conditional --feed 1m")
		eu.do("standby add us -n bank")
		us.do("namespace create keys --conditional --feed 1m --feed-values=false")
		time.Sleep(10 * time.Second)
		for _, name := range []string{"bank", "keys"} {
			if _, err := us.client.Mirror(t.Context(), client.Range{}, client.Namespace(name)); err == nil || !strings.Contains(err.Error(), "NoSnapshot") {
				t.Errorf("the mirror of %s: %v", name, err)
			}
			mirror, err := us.client.Mirror(t.Context(), client.Range{}, client.Namespace(name), client.NoSnapshot())
			if err != nil {
				t.Fatal(err)
			}
			mirror.Close()
		}
	})
}

var bulkString = regexp.MustCompile(`\$\d+\r\n(.*)\r\n`)

func TestReadersOfAStandbySeeWholeTransactions(t *testing.T) {
	bubble(t, func(t *testing.T, start func(string, sim.Config) *cluster) {
		eu, us := start("eu", sim.Config{}), start("us", sim.Config{Nodes: 5, Vnodes: 4 * vnodes, Redis: true})
		eu.openBank("--conditional --partition tag")
		eu.do("standby add us -n bank")
		// The rounds of the copier end at different times.
		us.Net.SetLatency(func(from, to string) (time.Duration, time.Duration) {
			if isFar := from == us.Host("node4") || from == us.Host("node5"); isFar {
				return 40 * time.Millisecond, 0
			}
			return time.Millisecond, time.Millisecond
		})
		stop := sync.OnceFunc(eu.keepTransferring())
		defer stop()
		conn := us.Redis("node2")
		defer conn.Close()
		if reply, err := conn.Do("SELECT", "bank"); reply != "+OK\r\n" {
			t.Fatal(reply, err)
		}
		mget := []string{"MGET"}
		for _, key := range outerAccounts {
			mget = append(mget, string(key))
		}
		states := map[string]bool{}
		for i := range 30 {
			values, err := us.client.GetAll(t.Context(), outerAccounts, inBank)
			reply, failed := conn.Do(mget...)
			replied := bulkString.FindAllStringSubmatch(reply, -1)
			if err != nil || len(replied) != len(outerAccounts) {
				t.Fatal(err, reply, failed)
			}
			got, gotByRedis := balances{}, balances{}
			for i, key := range outerAccounts {
				got[string(key)], gotByRedis[string(key)] = string(values[i].Value), replied[i][1]
			}
			us.wantWhole("GetAll", got)
			us.wantWhole("MGET", gotByRedis)
			states[reply] = true
			if i%6 == 0 {
				us.wantWhole("a scan", us.slowly(us.client.Scan(t.Context(), client.Range{}, inBank)))
			}
		}
		if len(states) < 3 {
			t.Errorf("the readers have seen %d states", len(states))
		}
		// No copier runs without orchestrators, and the standby stays readable.
		us.Crash("orch1", sim.Kill)
		stop()
		time.Sleep(3 * time.Minute)
		us.wantWhole("a scan without a copier", us.slowly(us.client.Scan(t.Context(), client.Range{}, inBank)))
	})
}

// A client that kept a value from the snapshot would keep it for ever, if the feed had invalidated it before the read.
func TestAStandbyLetsNoRedisClientCache(t *testing.T) {
	bubble(t, func(t *testing.T, start func(string, sim.Config) *cluster) {
		eu, us := start("eu", sim.Config{}), start("us", sim.Config{Redis: true})
		eu.do("namespace create bank --redis")
		eu.do("standby add us -n bank")
		conn := us.Redis("node1")
		defer conn.Close()
		for _, command := range []string{"HELLO 3", "SELECT bank", "CLIENT TRACKING ON", "GET k"} {
			if reply, err := conn.Do(strings.Fields(command)...); err != nil || reply[0] == '-' {
				t.Fatal(command, reply, err)
			}
		}
		if push, err := conn.Receive(); !strings.Contains(push, "invalidate") {
			t.Errorf("after the read came %q, %v", push, err)
		}
	})
}

// All nodes lose power within transactions. Nothing writes afterwards, and the snapshot is taken before any lock is cleaned up.
func TestASnapshotAfterAPowerCut(t *testing.T) {
	forEachRule(t, func(t *testing.T, flags string) {
		bubble(t, func(t *testing.T, start func(string, sim.Config) *cluster) {
			c := start("eu", sim.Config{})
			c.openBank(flags)
			c.Net.SetLatency(func(string, string) (time.Duration, time.Duration) { return time.Millisecond, 2 * time.Millisecond })
			for round := range 6 {
				c.cutPowerAfter(200*time.Millisecond + time.Duration(round)*1700*time.Microsecond)
				c.wantScanLikeGets()
			}
		})
	})
}

// cutPowerAfter makes transfers for some time, and restarts all nodes within them.
func (c *cluster) cutPowerAfter(d time.Duration) {
	nodes := c.nodes()
	stop := c.keepTransferring()
	time.Sleep(d)
	for _, name := range nodes {
		c.Crash(name, sim.PowerCut)
	}
	stop()
	for _, name := range nodes {
		c.Start(name)
	}
}

// wantScanLikeGets checks that a scan has the transactions that later gets show.
func (c *cluster) wantScanLikeGets() {
	c.t.Helper()
	scanned := c.slowly(c.client.Scan(c.t.Context(), client.Range{}, inBank))
	values, err := c.client.GetAll(c.t.Context(), outerAccounts, inBank)
	if err != nil {
		c.t.Fatal(err)
	}
	c.wantWhole("a scan", scanned)
	for i, key := range outerAccounts {
		if scanned[string(key)] != string(values[i].Value) {
			c.t.Fatalf("a scan has %s=%s, and a later get %s", key, scanned[string(key)], values[i].Value)
		}
	}
}

func TestASnapshotHasTheTransactionsFromBeforeAnUpgrade(t *testing.T) {
	forEachRule(t, func(t *testing.T, flags string) {
		bubble(t, func(t *testing.T, start func(string, sim.Config) *cluster) {
			version := topology.VersionSnapshots - 1
			c := start("eu", sim.Config{Orchestrator: func(cfg *orchestrator.Config) { cfg.Seams.Version = version }})
			c.openBank(flags)
			c.refuses("snapshot take -n bank", "finish the upgrade")
			c.Net.SetLatency(func(string, string) (time.Duration, time.Duration) { return time.Millisecond, 2 * time.Millisecond })
			version = topology.MaxVersion
			c.Crash("orch1", sim.Kill)
			c.cutPowerAfter(200 * time.Millisecond)
			c.Start("orch1")
			for c.kvctl("snapshot take -n bank").Code != 0 {
				time.Sleep(100 * time.Millisecond)
			}
			c.wantScanLikeGets()
		})
	})
}

func TestASnapshotIsKeptAsLongAsItWasAskedFor(t *testing.T) {
	bubble(t, func(t *testing.T, start func(string, sim.Config) *cluster) {
		c := start("eu", sim.Config{})
		c.do("namespace create bank --conditional")
		c.do("put k before -n bank")
		at := " -n bank --snapshot " + strings.TrimSpace(c.do("snapshot take -n bank --keep 10m"))
		c.do("put k after -n bank")
		c.Crash("node1", sim.Kill)
		c.Start("node1")
		time.Sleep(9 * time.Minute)
		c.do("get k"+at, "before")
		c.do("export --format jsonl"+at, "before")
		time.Sleep(5 * time.Minute)
		c.refuses("get k"+at, "no longer has the snapshot", "new snapshot")
		if open := c.metric("kvasir_snapshot_open"); open != 0 {
			t.Errorf("the nodes keep %v images", open)
		}
		c.refuses("snapshot take -n default", "not conditional")
	})
}

func TestSnapshotsGiveWayToWrites(t *testing.T) {
	bubble(t, func(t *testing.T, start func(string, sim.Config) *cluster) {
		c := start("eu", sim.Config{DiskBytes: 64 << 20})
		c.do("namespace create bank --conditional")
		value, rng := make([]byte, 256<<10), rand.NewChaCha8([32]byte{})
		var first client.Snapshot
		// Each snapshot keeps another value of each key. Together they would take more than the disk has.
		for round := range 34 {
			for key := range 8 {
				rng.Read(value)
				if _, err := c.client.Put(t.Context(), fmt.Append(nil, key), value, inBank); err != nil {
					t.Fatalf("round %d: %v", round, err)
				}
			}
			taken, err := c.client.Snapshot(t.Context(), time.Hour, inBank)
			if err != nil {
				t.Fatal(err)
			}
			if round == 0 {
				first = taken
			}
			time.Sleep(2 * time.Second)
		}
		if _, err := c.client.Get(t.Context(), []byte("0"), inBank, client.At(first)); !errors.Is(err, client.ErrSnapshotGone) || !strings.Contains(err.Error(), "disk space") {
			t.Errorf("a read of the first snapshot: %v", err)
		}
	})
}

// One client counts through some keys in turn. The nodes get the request for their images at different times.
func TestASnapshotIsOneInstant(t *testing.T) {
	bubble(t, func(t *testing.T, start func(string, sim.Config) *cluster) {
		const keys = 8
		c := start("eu", sim.Config{Nodes: 6, Vnodes: 4 * vnodes})
		c.do("namespace create bank --conditional")
		c.Net.SetLatency(func(from, to string) (time.Duration, time.Duration) {
			if from == c.Host("node1") && to > c.Host("node3") {
				return 30 * time.Millisecond, 0
			}
			return 500 * time.Microsecond, 0
		})
		reader, writer := c.ClientOf("node1"), c.ClientOf("node2")
		defer reader.Close()
		defer writer.Close()
		defer keepDoing(0, func(i int) {
			if _, err := writer.Put(context.Background(), fmt.Append(nil, i%keys), fmt.Append(nil, i), inBank); err != nil {
				t.Error(err)
			}
		})()
		time.Sleep(300 * time.Millisecond)
		for range 3 {
			var counts []int
			for _, value := range c.slowly(reader.Scan(t.Context(), client.Range{}, inBank)) {
				n, _ := strconv.Atoi(value)
				counts = append(counts, n)
			}
			if slices.Sort(counts); len(counts) != keys || counts[keys-1]-counts[0] != keys-1 {
				t.Fatalf("a snapshot has the writes %v", counts)
			}
		}
	})
}

// The script stores its keys in several rounds. The snapshot begins when a replica has the first key.
func TestASnapshotHasLargeCommandsWhole(t *testing.T) {
	bubble(t, func(t *testing.T, start func(string, sim.Config) *cluster) {
		const keys, script = 12, `for i = 1, 12 do redis.call('SET', string.char(96 + i), string.rep(' ', 900000)) end`
		c := start("eu", sim.Config{Redis: true})
		c.do("namespace create bank --redis")
		c.Net.SetLatency(func(string, string) (time.Duration, time.Duration) { return time.Millisecond, 0 })
		conn := c.Redis("node1")
		defer conn.Close()
		if err := conn.Send(append(resp.Encode("SELECT", "bank"), resp.Encode("EVAL", script, "0")...)); err != nil {
			t.Fatal(err)
		}
		for deadline := time.Now().Add(time.Second); ; {
			_, err := c.client.Get(t.Context(), []byte("a"), inBank, client.FromReplica("node2"))
			if err == nil {
				break
			}
			if time.Now().After(deadline) {
				t.Fatal(err)
			}
		}
		taken, err := c.client.Snapshot(t.Context(), 0, inBank)
		if err != nil {
			t.Fatal(err)
		}
		if found, _, err := c.client.ScanPage(t.Context(), client.Range{KeysOnly: true}, nil, inBank, client.At(taken)); len(found) != keys {
			t.Errorf("a snapshot has %d keys: %v", len(found), err)
		}
	})
}
