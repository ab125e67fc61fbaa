package sim_test

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/localread"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/node/peers"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// withLocalReads runs a test on the namespace app, which has local reads.
func withLocalReads(t *testing.T, rule string, intercept func(peers.Send) peers.Send, test func(t *testing.T, w *sim.World)) {
	cfg := sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1, Redis: true, Node: func(n *node.Config) { n.Seams.Intercept = intercept }}
	world(t, cfg, func(t *testing.T, w *sim.World) {
		settings := sim.OnePartition()
		settings.Partition, settings.LocalReads = &rule, new(true)
		if _, err := create(w.Control("node1"), "app", settings); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		test(t, w)
	})
}

// proposerOf returns the name of the node that proposes a key of app.
func proposerOf(t *testing.T, w *sim.World, key string) string {
	top := topologyNow(t, w)
	return top.Node(top.Proposers(top.Namespace("app"), []byte(key))[0].Read).Name
}

func connectToApp(t *testing.T, w *sim.World, node string) *resp.Conn {
	t.Helper()
	conn := w.Redis(node)
	send(t, conn, "select app")
	return conn
}

// send sends commands that are separated by semicolons at once, and returns the last reply.
func send(t *testing.T, conn *resp.Conn, line string) (reply string) {
	t.Helper()
	var request []byte
	commands := strings.Split(line, ";")
	for _, command := range commands {
		request = append(request, resp.Encode(strings.Fields(command)...)...)
	}
	err := conn.Send(request)
	for range commands {
		if err == nil {
			reply, err = conn.Receive()
		}
		if err != nil || strings.HasPrefix(reply, "-") {
			t.Fatalf("%s: %q, %v", line, reply, err)
		}
	}
	return reply
}

func TestWhichReadsAreLocal(t *testing.T) {
	var reads atomic.Int64
	countReads := func(send peers.Send) peers.Send {
		return func(to uint64, call *replicav1.Call, deadline time.Time, done func(*replicav1.Reply, error)) error {
			if call.GetRead() != nil {
				reads.Add(1)
			}
			return send(to, call, deadline, done)
		}
	}
	manyKeys := "mset"
	for i := range 2000 {
		manyKeys += fmt.Sprintf(" k%d v", i)
	}
	withLocalReads(t, "none", countReads, func(t *testing.T, w *sim.World) {
		for _, c := range []struct {
			before, read, want string
			isLocal            bool
		}{
			{"set a 1", "get a", "1", true},
			{"mset a 2 b 3", "mget a b", "3", true},
			{"incr a", "get b; get a", "3", true},
			{"hset h f v", "hgetall h", "v", true},
			{"zadd z 1 m", "zrange z 0 -1", "m", true},
			{"del a", "exists a", ":0", true},
			{"get absent", "get absent", "$-1", true},
			{"set a 4 ex 100", "get a", "4", true},
			{"ping", "get uncached", "$-1", false},
			{"set a 5 px 900", "get a", "5", false},
			{"hsetex h ex 100 fields 1 f w", "hget h f", "w", false},
			{"set a 6; watch a", "get a", "6", false},
			{"set a 7", "multi; get a; exec", "7", false},
			{"set a 8", "multi; get a; exec; get a", "8", false},
			{"set a 9", "eval_ro return(redis.call('get',KEYS[1])) 1 a", "9", false},
			{"flushdb", "get b", "$-1", true},
			{manyKeys + "; flushdb", "get k1", "$-1", false}, // by a range tombstone
		} {
			conn := connectToApp(t, w, proposerOf(t, w, "a"))
			send(t, conn, c.before)
			time.Sleep(300 * time.Millisecond) // the head is pruned
			before := reads.Load()
			reply := send(t, conn, c.read)
			if isLocal := reads.Load() == before; isLocal != c.isLocal || !strings.HasSuffix(reply, c.want+"\r\n") {
				t.Errorf("after %.40s, %s is local: %t, and replies %q", c.before, c.read, isLocal, reply)
			}
			conn.Close()
		}

		conn := connectToApp(t, w, proposerOf(t, w, "a"))
		defer conn.Close()
		send(t, conn, "get a")
		before := reads.Load()
		for range 500 {
			time.Sleep(10 * time.Millisecond)
			send(t, conn, "get a")
		}
		const renewals, replicas = 12, 3
		if asked := reads.Load() - before; asked > renewals*replicas {
			t.Errorf("500 gets in 5 s have asked replicas %d times", asked)
		}
	})
}

func TestADeposedProposerIsStaleForASecondAtMost(t *testing.T) {
	withLocalReads(t, "none", nil, func(t *testing.T, w *sim.World) {
		deposed := proposerOf(t, w, "a")
		conn := connectToApp(t, w, deposed)
		defer conn.Close()
		send(t, conn, "set a old")
		w.SetRate(deposed, 0.92)
		w.SetClock(deposed, -time.Hour)
		for _, other := range []string{"node1", "node2", "node3"} {
			if other != deposed {
				w.Net.Cut(w.Host(deposed), w.Host(other))
				w.Net.Cut(w.Host(other), w.Host(deposed))
			}
		}
		if reply := send(t, conn, "get a"); reply != "$3\r\nold\r\n" {
			t.Fatalf("right after the cut: %q", reply)
		}
		time.Sleep(localread.MaxStaleness)
		if reply, err := conn.Do("get", "a"); err == nil && !strings.HasPrefix(reply, "-") {
			t.Errorf("a node that has heard no majority for a second replies %q", reply)
		}
	})
}

func TestALocalReadWaitsForALockedShard(t *testing.T) {
	withLocalReads(t, "shards:3", disturbSteps, func(t *testing.T, w *sim.World) {
		conn := connectToApp(t, w, proposerOf(t, w, "a"))
		defer conn.Close()
		send(t, conn, "set a old")
		commitAtPrimary(t, w)
		if reply := send(t, conn, "get a"); reply != "$3\r\nnew\r\n" {
			t.Errorf("get: %q", reply)
		}
	})
}

// A traced write is proposed by the node that gets it.
func TestOnlyRedisClientsReadLocally(t *testing.T) {
	withLocalReads(t, "none", nil, func(t *testing.T, w *sim.World) {
		proposer, rival := proposerOf(t, w, "a"), "node1"
		if rival == proposer {
			rival = "node2"
		}
		conn := connectToApp(t, w, proposer)
		defer conn.Close()
		atProposer, atRival := w.ClientOf(proposer), w.ClientOf(rival)
		defer atProposer.Close()
		defer atRival.Close()
		send(t, conn, "set a old")
		time.Sleep(300 * time.Millisecond)
		if _, err := atRival.Put(t.Context(), []byte("a"), []byte("new"), client.Namespace("app"), client.Traced()); err != nil {
			t.Fatal(err)
		}
		if got, err := atProposer.Get(t.Context(), []byte("a"), client.Namespace("app")); string(got.Value) != "new" {
			t.Errorf("get: %q, %v", got.Value, err)
		}
		time.Sleep(localread.MaxStaleness)
		if reply := send(t, conn, "get a"); reply != "$3\r\nnew\r\n" {
			t.Errorf("a second later, GET replies %q", reply)
		}
	})
}
