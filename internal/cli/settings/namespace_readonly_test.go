package settings_test

import (
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// shell runs lines of kvctl and of Redis.
type shell struct {
	*clitest.Cluster
	t *testing.T
}

func inShell(t *testing.T, test func(t *testing.T, s shell)) {
	clitest.Simulate(t, sim.Config{Nodes: 3, Redis: true}, func(t *testing.T, c *clitest.Cluster) { test(t, shell{c, t}) })
}

func (s shell) kvctl(line string, code int, texts ...string) clitest.Ran {
	s.t.Helper()
	return s.Run(strings.Fields(line)...).Want(s.t, code, texts...)
}

// redis sends a pipeline to a namespace, and checks its replies.
func (s shell) redis(namespace, lines string, texts ...string) {
	s.t.Helper()
	conn, replies := s.Redis("node2"), ""
	defer conn.Close()
	err := conn.Send([]byte("select " + namespace + "\r\n" + strings.ReplaceAll(lines, "; ", "\r\n") + "\r\n"))
	for i := 0; i < strings.Count(lines, "; ")+2 && err == nil; i++ {
		var reply string
		reply, err = conn.Receive()
		replies += reply
	}
	for _, text := range texts {
		if err != nil || !strings.Contains(replies, text) {
			s.t.Errorf("%s: got %q and %v, want %q", lines, replies, err, text)
		}
	}
}

var kinds = []string{"", "--conditional", "--redis", "--redis --partition tag"}

func TestReadOnlyRefusesOnlyWrites(t *testing.T) {
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			inShell(t, func(t *testing.T, s shell) {
				s.kvctl("namespace create 1 --feed 1h "+kind, 0)
				s.kvctl("put k 7 -n 1", 0)
				writes, reads := []string{"set k 8", "del k", "flushdb"}, map[string]string{"mget k x": "7", "publish c m": ":0"}
				if kind != "" {
					writes = append(writes, "incr k", "expire k 100", "mset a 1 b 2", "multi; set a 1; incr k; exec", `eval "return redis.call('incr',KEYS[1])" 1 k`)
					reads["multi; get k; get x; exec"], reads[`eval "return redis.call('get',KEYS[1])" 2 k x`] = "7", "7"
				}
				if strings.Contains(kind, "redis") {
					s.redis("1", "rpush l job; sadd s m; sadd s2 m", ":1")
					writes = append(writes, "lpop l", "blpop l 1", "rename s x", "hset h f v")
					reads["lpop l; lrange l 0 -1"], reads["sinter s s2"], reads["blpop empty 1"] = "job", "$1\r\nm", "*-1"
				}
				before := s.Values("1")
				s.kvctl("namespace set 1 --read-only", 0, "writes are refused")
				s.kvctl("namespace ls", 0, "read-only")
				for _, line := range []string{"put k 8", "del k", "ttl k 1h", "import --format jsonl " + clitest.File(t, `{"key":"k","value":"8"}`)} {
					s.kvctl(line+" -n 1", 6, "--read-only=false")
				}
				for _, line := range writes {
					s.redis("1", line, "-READONLY ")
				}
				for line, want := range reads {
					s.redis("1", line, want)
				}
				c := s.Client(client.WithNamespace("1"))
				defer c.Close()
				if err := c.Restore(t.Context(), []client.Record{s.Records("1")["k"]}); !errors.Is(err, client.ErrReadOnly) {
					t.Errorf("restore: %v", err)
				}
				checks := []client.Operation{{Key: []byte("k"), Check: true, If: client.IfPresent()}, {Key: []byte("x"), Check: true, If: client.IfAbsent()}}
				if _, err := c.Commit(t.Context(), checks); kind != "" && err != nil {
					t.Errorf("a transaction of checks: %v", err)
				}
				watched := map[string]string{}
				for change, err := range c.Watch(t.Context(), client.Range{}, client.FromStart(), client.Until(time.Now())) {
					if err != nil {
						t.Fatal(err)
					} else if change.Key != nil {
						watched[string(change.Key)] = string(change.Value)
					}
				}
				if after := s.Values("1"); !maps.Equal(before, after) || !maps.Equal(before, watched) {
					t.Errorf("the records were %v and are %v, and a watch gives %v", before, after, watched)
				}
				s.kvctl("namespace set 1 --read-only=false", 0)
				s.kvctl("put k 8 -n 1", 0)
			})
		})
	}
}

func TestReadOnlyNeedsANodeThatIsCutOff(t *testing.T) {
	inShell(t, func(t *testing.T, s shell) {
		s.kvctl("namespace set default --hints off", 0)
		s.kvctl("repair pause", 0)
		c := s.ClientOf("node3")
		defer c.Close()
		for _, other := range []string{"node1", "node2", "orch1"} {
			s.Net.Cut(s.Host("node3"), s.Host(other))
			s.Net.Cut(s.Host(other), s.Host("node3"))
		}
		s.kvctl("namespace set default --read-only", 4, "may still miss writes", "not confirmed by node3")
		if _, err := c.Put(t.Context(), []byte("late"), []byte("v"), client.W("one")); err != nil {
			t.Fatal(err)
		}
		s.Reconnect("node3")
		s.kvctl("namespace set default --read-only", 0)
		s.Crash("node3", sim.Kill)
		s.kvctl("get late", 0)
	})
}

// Each transaction is in the copy if and only if it was acknowledged.
func TestAMoveUnderLoadLosesNothing(t *testing.T) {
	slow.Test(t)
	for _, kind := range kinds[1:] {
		t.Run(kind, func(t *testing.T) {
			dir := t.TempDir()
			inShell(t, func(t *testing.T, s shell) {
				s.kvctl("namespace create 1 "+kind, 0)
				c := s.Client(client.WithNamespace("1"))
				defer c.Close()
				s.SetLatency(7 * time.Millisecond)
				var writers sync.WaitGroup
				var acknowledged [16]atomic.Int64
				for i := range acknowledged {
					writers.Go(func() {
						time.Sleep(time.Duration(i) * 3 * time.Millisecond)
						ops := []client.Operation{{Key: fmt.Append(nil, "a", i), Increment: true, By: 1}, {Key: fmt.Append(nil, "b", i), Increment: true, By: 1}}
						for range 1000 {
							if _, err := c.Commit(t.Context(), ops); err != nil {
								if !errors.Is(err, client.ErrReadOnly) || errors.Is(err, client.ErrOutcomeUnknown) {
									t.Error(err)
								}
								return
							}
							acknowledged[i].Add(1)
						}
					})
				}
				s.kvctl("namespace set 1 --read-only", 0)
				s.kvctl("backup create -n 1 "+dir, 0)
				writers.Wait()
				s.kvctl("restore -n 1 --partition prefix:/:1 --as new "+dir, 0)
				s.kvctl("namespace swap 1 new", 0, "the read-only namespace is now called new")
				s.kvctl("put k v -n 1", 0)
				got := s.Values("1")
				for i := range acknowledged {
					if a, b, want := got[fmt.Sprint("a", i)], got[fmt.Sprint("b", i)], fmt.Sprint(acknowledged[i].Load()); a != want || b != want {
						t.Errorf("writer %d: the counters are %q and %q, want %s", i, a, b, want)
					}
				}
			})
		})
	}
}

func TestReadOnlyWaitsForMoves(t *testing.T) {
	slowMoves := func(c *node.Config) { c.MoveBytesPerSecond = 64 << 10 }
	clitest.Simulate(t, sim.Config{Nodes: 4, Node: slowMoves}, func(t *testing.T, c *clitest.Cluster) {
		for i := range 24 {
			c.Run("put", fmt.Sprint(i), strings.Repeat("v", 1<<20)).Want(t, 0)
		}
		c.Run("ring", "apply", "--remove", "node4", "--yes").Want(t, 0)
		c.Run("namespace", "set", "default", "--read-only").Want(t, 4, "replicas are moving")
	})
}
