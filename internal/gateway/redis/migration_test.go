package redis_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/migration"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// scribble sends random commands of all kinds to a server.
func (s *sentences) scribble(to *talk, commands int) {
	for range commands {
		for _, command := range s.wrap(s.command(), true) {
			to.do(command...)
		}
	}
}

// contents returns the replies that tell all about a key.
func (c *talk) contents(key string) string {
	kind := fmt.Sprint(dump.Parse([]byte(c.do("type", key))))
	line := map[string]string{
		"string": "get K", "list": "lrange K 0 -1", "set": "smembers K", "hash": "hgetall K", "zset": "zrange K 0 -1 withscores", "stream": "xinfo stream K full count 0", "none": "exists K",
	}[kind]
	words := strings.Fields(strings.Replace(line, "K", key, 1))
	if kind == "hash" {
		return essence("smembers", c.do(words...))
	}
	return kind + essence(words[0], c.do(words...))
}

// Each store restores what the other one dumps.
func TestDumpBesideRedis(t *testing.T) {
	t.Parallel()
	theirs, ours := dial(t, resp.StartRedis(t)), dial(t, redisServer(t, 1).gateways[0])
	for seed := range uint64(6) {
		from, to := ours, theirs
		if seed%2 == 0 {
			from, to = theirs, ours
		}
		for s, round := newSentences(t, seed), 0; round < 10; round++ {
			s.scribble(from, 100)
			for kind := range strings.FieldsSeq(strings.ToLower(keyKinds)) {
				if payload, has := dump.Parse([]byte(from.do("dump", kind+"1"))).(string); has {
					to.want("+OK\r\n", "restore", "copy", "0", payload, "replace")
					if got, want := to.contents("copy"), from.contents(kind+"1"); got != want {
						t.Fatalf("seed %d: the copy of %s1 has\n%q, want\n%q", seed, kind, got, want)
					}
				}
			}
		}
	}
	theirs.do("set", "k", "v")
	payload := dump.Parse([]byte(theirs.do("dump", "k"))).(string)
	for _, line := range []string{
		"restore a 0 P", "restore a 0 P", "restore a 5000000 P replace idletime 1", "ttl a", "restore a 1 P absttl replace", "exists a", "restore a -1 P", "restore a x P",
		"restore a 0 P freq 256", "restore a 0 P freq 1 idletime 1", "restore a 0 P oops", "restore a 0 xP", "restore a 0 x", "dump a",
	} {
		words := topology.Convert(strings.Fields(line), func(word string) string { return strings.Replace(word, "P", payload, 1) })
		if got, want := ours.do(words...), theirs.do(words...); got != want {
			t.Errorf("%s is answered with %q, and by Redis with %q", line, got, want)
		}
	}
}

func TestCheckpoint(t *testing.T) {
	t.Parallel()
	r := dial(t, redisServer(t, 1).gateways[0])
	for _, c := range []struct{ old, last, want string }{{"", "incr", "+OK"}, {"", "incr", "another value"}, {"1", "llen", "LLEN of key"}} {
		r.do("multi")
		r.do("checkpoint", "at", c.old, c.old+"1")
		r.do("incr", "n")
		r.do(c.last, "n")
		if reply := r.do("exec"); !strings.Contains(reply, c.want) {
			t.Errorf("%v: %q", c, reply)
		}
	}
	r.plays("mget at n = [1 2]")
}

// Whatever Redis makes of a command for its replicas has the same effect in Kvasir.
func TestFollowingBesideRedis(t *testing.T) {
	t.Parallel()
	address := resp.StartRedis(t, "--repl-diskless-sync-delay", "0", "--stream-node-max-entries", "5")
	c, theirs := redisServer(t, 1), dial(t, address)
	from, err := migration.Open(t.Context(), migration.Address{URL: "redis://" + address, Timeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	to := migration.Namespace{Client: c.Client, Namespace: &topology.Namespace{Name: "none", Conditional: true, Partition: partition.None}}
	for seed := range uint64(3) {
		s, stop, following, ended := newSentences(t, seed), make(chan struct{}), make(chan bool, 1), make(chan error, 1)
		s.scribble(theirs, 500)
		go func() {
			_, err := migration.Follow(t.Context(), from, to, migration.Options{Replace: true, Stop: stop, Warn: func(text string) { t.Error(text) }, Show: func(s migration.Status) {
				if s.Phase == migration.Following && len(following) == 0 {
					following <- true
				}
			}})
			ended <- err
		}()
		select {
		case <-following:
		case err := <-ended:
			t.Fatal(err)
		}
		for database := range 8 {
			theirs.do("select", fmt.Sprint(database))
			s.scribble(theirs, 500)
			theirs.do("copy", "hash1", "copied", "db", "9", "replace")
			theirs.do("move", "list2", "10")
			theirs.do("setex", "", "30", "near")
		}
		close(stop)
		if err := <-ended; err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		if compared, err := migration.Compare(t.Context(), from, to, func(migration.Comparison) {}, func(d migration.Difference) {
			ours := dial(t, c.gateways[0])
			theirs.do("select", fmt.Sprint(d.Database))
			ours.do("select", fmt.Sprint(d.Database))
			t.Errorf("seed %d: %+v: got\n%.2000q, want\n%.2000q", seed, d, ours.contents(d.Key), theirs.contents(d.Key))
		}); err != nil || compared.Keys < 50 {
			t.Fatalf("%+v: %v", compared, err)
		}
		if left, _ := dump.Parse([]byte(dial(t, c.gateways[0]).do("ttl", ""))).(int64); left > 30 || left == -1 {
			t.Errorf("a near expiry is %d s away after the end", left)
		}
	}
}
