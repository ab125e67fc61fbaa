package importexport_test

import (
	"strings"
	"testing"
)

// hosted are the flags of a Redis that forbids replication, and does not show its settings.
var hosted = []string{"--rename-command", "psync", "", "--rename-command", "config", ""}

func TestFollowingWithoutEvents(t *testing.T) {
	r := startRedis(t, hosted...)
	f, _ := redisTarget(t)
	r.do("acl setuser blind on >secret ~* &* +@all -info")
	for _, url := range []string{r.url(), r.url() + "/0", "redis://blind:secret@" + r.address + "/0"} {
		follower := inStep(t, f, "import", url, "--replace")
		follower.until("it has ended", func() bool {
			r.do("incr n")
			follower.interrupt()
			return follower.hasEnded()
		})
		follower.wait().Want(t, 1, "do not switch", "still being written")
	}

	follower := inStep(t, f, "import", r.url()+"/0", "--replace")
	follower.until("it notices the writes", func() bool {
		r.do("set last 1")
		return follower.hasSaid("is being written, but sends no keyspace events")
	})
	r.do("select 1")
	follower.until("it has ended", func() bool { // another application stays with Redis
		r.do("incr n")
		follower.interrupt()
		return follower.hasEnded()
	})
	follower.wait().Want(t, 0, "safe to switch")
	f.Run("get", "last", "-n", "r").Want(t, 0, "1")
}

func TestFollowingEventsOfWhatKvasirLacks(t *testing.T) {
	r := startRedis(t, "--notify-keyspace-events", "EA")
	f, _ := redisTarget(t)
	url := withFieldExpiries(t, r)
	follower := inStep(t, f, "import", url)
	r.do("hset h brief 1")
	follower.stop().Want(t, 0, "safe to switch")
	f.Run("get", "h", "-n", "r").Want(t, 0, "brief\t1\t4102444800000")

	follower = inStep(t, f, "import", url, "--replace")
	r.do("set " + strings.Repeat("k", 5000) + " v")
	follower.wait().Want(t, 1, "more than 4096 bytes", "use --partial")
	follower = inStep(t, f, "import", url, "--partial", "--replace")
	r.do("hset later brief 1")
	follower.stop().Want(t, 0, "all or part of 1 key")
	if got := f.Values("r"); len(got) != 2 {
		t.Errorf("the namespace has %q", got)
	}
}

func TestFollowingEventsOfAReplica(t *testing.T) {
	primary := startSource(t)
	replica := startReplica(t, primary, "--notify-keyspace-events", "EA")
	replica.do("acl setuser default -psync")
	f, _ := redisTarget(t)
	follower := inStep(t, f, "import", replica.url())
	primary.do("set a 1")
	follower.stop().Want(t, 0, "Keyspace events are followed", "safe to switch")

	follower = inStep(t, f, "import", replica.url(), "--replace")
	primary.do("config set requirepass secret")
	primary.do("client kill type replica")
	replica.await("info replication", "master_link_status:down")
	follower.stop().Want(t, 1, "do not switch", "has lost its primary")
}
