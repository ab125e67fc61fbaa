package importexport_test

import (
	"fmt"
	"maps"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/gomodule/redigo/redis"
)

func TestFollowerIsNotPromoted(t *testing.T) {
	r := startSource(t, "--shutdown-timeout", "3600")
	f, _ := redisTarget(t)
	follower := inStep(t, f, "import", r.url())
	r.do("set a 1")
	if acknowledged, err := redis.Int(r.Do("wait", 1, 0)); acknowledged != 1 {
		t.Fatalf("WAIT counts %d replicas: %v", acknowledged, err)
	}
	r.do("failover timeout 1000")
	follower.until("the failover has begun or ended", func() bool { return r.info("master_failover_state") != "waiting-for-sync" })
	if role := r.info("role"); role != "master" {
		t.Fatalf("FAILOVER has made the only server a %s", role)
	}

	if err := r.Send("shutdown"); err != nil || r.Flush() != nil {
		t.Fatal("SHUTDOWN cannot be sent")
	}
	follower.await("shutting down")
	follower.await("connection refused")
}

func TestSentinelsDoNotRememberTheFollower(t *testing.T) {
	r := startSource(t)
	f, _ := redisTarget(t)
	sentinel, err := redis.Dial("tcp", r.address)
	if err == nil {
		defer sentinel.Close()
		_, err = sentinel.Do("subscribe", "__sentinel__:hello")
	}
	if err != nil {
		t.Fatal(err)
	}
	inStep(t, f, "import", r.url())
	if listed := r.info("slave0"); !strings.Contains(listed, "port=-1,") {
		t.Errorf("the follower has a port that Sentinels accept: %s", listed)
	}
}

func TestFollowerDoesNotForkAgainAndAgain(t *testing.T) {
	r := startSource(t)
	f, _ := redisTarget(t)
	follower := inStep(t, f, "import", r.url())
	for _, command := range []string{"set gone 1", "flushall", "set a 1", "select 2", "set b 1", "select 3", "rpush c 1", "flushdb", "set d 1", "select 0", "flushdb", "set e 1"} {
		r.do(command)
	}
	follower.stop().Want(t, 0, "safe to switch")
	want := map[string]string{"__db@2__:b": "1", "__db@3__:d": "1", "e": "1"}
	if got, forks := f.Values("r"), r.info("sync_full"); !maps.Equal(got, want) || forks != "1" {
		t.Fatalf("after %s snapshots, the namespace has %q", forks, got)
	}

	follower = inStep(t, f, "import", r.url(), "--replace")
	follower.until("it pauses", func() bool {
		r.do("swapdb 0 2")
		return follower.hasSaid("2 snapshots in a short time")
	})
	follower.stop().Want(t, 1, "do not switch")
}

// Valkey forks, and hangs up if its data needs a newer format than the replica has named. In a Cluster, a replica that names one holds
// up the moves of slots, so the first attempt there is without.
func TestFollowerGivesUpOnASnapshotThatFails(t *testing.T) {
	var snapshots, versions atomic.Int64
	hangUp := func(words []string, server func(...string) string) string {
		switch line := strings.Join(words, " "); {
		case line == "replconf version 9.0.0":
			versions.Add(1)
		case strings.HasPrefix(line, "replconf ack"):
			return ""
		case words[0] == "psync":
			snapshots.Add(1)
			return "+FULLRESYNC 34ed9735e2af37cfac116770966094e578560d48 0\r\n"
		}
		return server(words...)
	}
	r := startSource(t)
	f, _ := redisTarget(t)
	for url, attempts := range map[string]int64{disguise(t, r, hangUp): 1, asValkeyCluster(t, r, hangUp): 2} {
		snapshots.Store(0)
		versions.Store(0)
		follower := inBackground(t, f, "import", url)
		follower.until("it ends or asks again", func() bool { return follower.hasEnded() || snapshots.Load() > attempts })
		follower.stop().Want(t, 1, "instead of sending it", "hash fields that expire")
		if snapshots.Load() != attempts || versions.Load() != 1 {
			t.Errorf("it has asked for %d snapshots, want %d, and named its version %d times", snapshots.Load(), attempts, versions.Load())
		}
	}
}

func startReplica(t *testing.T, of realRedis, flags ...string) realRedis {
	host, port, _ := net.SplitHostPort(of.address)
	r := startSource(t, append([]string{"--replicaof", host, port}, flags...)...)
	r.await("info replication", "master_link_status:up")
	return r
}

func TestFollowingAReplica(t *testing.T) {
	primary := startSource(t)
	replica := startReplica(t, primary)
	f, _ := redisTarget(t)
	follower := inStep(t, f, "import", replica.url())
	primary.do("set a 1")
	follower.stop().Want(t, 0, "safe to switch")
	f.Run("get", "a", "-n", "r").Want(t, 0, "1")

	replica.do("config set replica-read-only no")
	inStep(t, f, "import", replica.url(), "--replace").stop().Want(t, 1, "will not be able to confirm", "do not switch", "accepts writes")
	replica.do("config set replica-read-only yes")

	primary.do("config set requirepass secret") // the replica stays connected
	follower = inStep(t, f, "import", replica.url())
	follower.stop().Want(t, 1, "will not be able to confirm", "do not switch", "cannot be asked")

	follower = inStep(t, f, "import", replica.url())
	primary.do("client kill type replica")
	follower.await("has lost its primary")
	primary.do("set a 2")
	follower.stop().Want(t, 1, "do not switch")
}

func TestFollowingShardsWhoseSlotsMove(t *testing.T) {
	a, b := startShards(t)
	f, _ := redisTarget(t)
	a.do("set bar 1")
	b.do("set foo 1")
	follower := inStep(t, f, "import", a.url())
	a.do("debug replicate del foo") // as a former owner of the slot does
	a.do("flushall")
	follower.stop().Want(t, 0, "safe to switch")
	if got := fmt.Sprint(f.Values("r")); got != "map[foo:1]" {
		t.Errorf("the namespace has %s", got)
	}

	follower = inStep(t, f, "import", a.url(), "--replace")
	b.do("cluster setslot 1 importing", a.do("cluster myid"))
	follower.stop().Want(t, 1, "do not switch", "are moving")
}

func TestDeletionsAreWritesAndExpiriesAreNot(t *testing.T) {
	r := startSource(t)
	f, _ := redisTarget(t)
	r.do("debug populate 10000")
	follower, next := inStep(t, f, "import", r.url()), 0
	follower.until("it has ended", func() bool {
		r.do("del", fmt.Sprint("key:", next))
		next++
		follower.interrupt()
		return follower.hasEnded()
	})
	follower.wait().Want(t, 1, "still being written")

	r.do("eval", "for i = 1, 1000 do redis.call('set', i, i, 'px', i * 60) end", 0)
	inStep(t, f, "import", r.url()).stop().Want(t, 0, "safe to switch")
}
