package raftgroup

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"

	"github.com/kvasirdb/kvasir/internal/test/harness/encrypted"
)

// change makes a membership change on the leader, again if the leader changes meanwhile.
func (c *cluster) change(f func(context.Context, *Raft) error) {
	c.t.Helper()
	for tries := 0; ; tries++ {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		err := f(ctx, c.members[c.leader()].r)
		cancel()
		if err == nil {
			return
		}
		if tries == 10 {
			c.t.Fatal(err)
		}
	}
}

// join starts a server that knows only itself, and makes it a voter. Servers that start later have it in their configuration.
func (c *cluster) join(name string) {
	c.t.Helper()
	s, before := Server{name, name + ":1"}, c.config
	c.members[name] = &member{fs: vfs.NewCrashableMem()}
	c.config.Servers, c.config.Join = []Server{s}, true
	c.start(name)
	c.config.Servers, c.config.Join = append(slices.Clone(before.Servers), s), before.Join
	c.change(func(ctx context.Context, r *Raft) error { return r.Add(ctx, s) })
	c.present(name)
	c.change(func(ctx context.Context, r *Raft) error { return r.Promote(ctx, s) })
}

// remove crashes a server, and removes it.
func (c *cluster) remove(name string) {
	c.t.Helper()
	c.crash(name)
	c.change(func(ctx context.Context, r *Raft) error { return r.Remove(ctx, name) })
}

func (c *cluster) mustHave(from, to int) {
	c.t.Helper()
	if got := c.waitEqual(); !slices.Equal(got, numbers(from, to)) {
		c.t.Errorf("commands %v", got)
	}
}

func TestAllServersAreReplaced(t *testing.T) {
	for name, config := range map[string]Config{"log": {}, "snapshots": {SnapshotInterval: 100 * time.Millisecond, SnapshotThreshold: 4, TrailingLogs: 2}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 1, config)
				defer c.stop()
				for i, name := range []string{"d", "e", "f"} {
					c.mustPropose(10*i+1, 10*i+10)
					time.Sleep(time.Second)
					c.join(name)
					c.remove(clusterServers[i].Name)
				}
				// An emptied server finds the voters, although half of those that it is configured with are gone.
				c.crash("d")
				c.wipe("d")
				c.start("d")
				c.present("d")
				c.crash("e")
				c.mustPropose(31, 35)
				c.mustHave(1, 35)
			})
		})
	}
}

// The founder of a group of one loses its store after the group has grown. The first entries that it receives say that it is the only
// voter. It must not act on that, also after a restart.
func TestServerThatCatchesUpElectsNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := unfounded(t, 2, Config{}, clusterServers[:1])
		defer c.stop()
		c.start("a")
		c.mustPropose(1, 5)
		c.crash("a")
		early := c.members["a"].fs.CrashClone(vfs.CrashCloneCfg{})
		c.start("a")
		c.join("b")
		c.join("c")
		c.mustPropose(6, 10)
		c.mustHave(1, 10)
		term := c.members[c.leader()].r.Status().Term
		c.crash("a")
		s, err := openStore(early, "raft", encrypted.Keys, c.config.withDefaults().Logger, c.config.Fatal)
		if err != nil {
			t.Fatal(err)
		}
		if err := s.SetUint64(stableAdmitted, term); err != nil {
			t.Fatal(err)
		}
		mustClose(t, s)
		c.members["a"].fs = early
		c.crash("b")
		c.crash("c")
		c.start("a")
		c.start("b")
		time.Sleep(time.Minute)
		for _, name := range []string{"a", "b"} {
			if s := c.members[name].r.Status(); s.Leader != "" {
				t.Fatalf("%s has a leader: %+v", name, s)
			}
		}
		c.start("c")
		c.present("a")
		c.mustHave(1, 10)
	})
}

// A server was away while another one was added. These two are a majority, so they elect a leader.
func TestVoteForAnUnknownVoter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, Config{})
		defer c.stop()
		c.mustPropose(1, 5)
		c.crash("c")
		c.join("d")
		if c.leader() == "a" {
			c.change(func(ctx context.Context, r *Raft) error { return r.HandOver(ctx) })
		}
		c.change(func(ctx context.Context, r *Raft) error { return r.Remove(ctx, "a") })
		c.mustHave(1, 5)
		c.crash("a")
		c.crash("b")
		c.start("c")
		c.mustPropose(6, 10)
		c.mustHave(1, 10)
	})
}

func TestAllServersMove(t *testing.T) {
	for name, moved := range map[string][]Server{
		"to new addresses":          {{"a", "a:2"}, {"b", "b:2"}, {"c", "c:2"}},
		"to each other's addresses": {{"a", "b:1"}, {"b", "c:1"}, {"c", "a:1"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 4, Config{})
				defer c.stop()
				c.mustPropose(1, 5)
				for _, s := range moved {
					c.crash(s.Name)
				}
				c.config.Servers = moved
				for _, s := range moved {
					c.start(s.Name)
				}
				c.mustPropose(6, 10)
				var want []Member
				for _, s := range moved {
					c.change(func(ctx context.Context, r *Raft) error { return r.Add(ctx, s) })
					want = append(want, Member{s, true})
				}
				c.mustHave(1, 10)
				if got := c.members[c.leader()].r.Members(); !slices.Equal(got, want) {
					t.Errorf("members %v, want %v", got, want)
				}
			})
		})
	}
}

// Two of five servers are running, and one has the address of a third. It must not count for both.
func TestServerAtAnotherAddressCountsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		servers := append(slices.Clone(clusterServers), Server{"d", "d:1"}, Server{"e", "e:1"})
		c := unfounded(t, 5, Config{}, servers)
		defer c.stop()
		for _, s := range servers {
			c.start(s.Name)
		}
		c.present("a", "b", "c", "d", "e")
		c.mustPropose(1, 5)
		c.waitEqual()
		for _, s := range servers {
			c.crash(s.Name)
		}
		c.config.Servers = []Server{{"a", "a:1"}, {"b", "c:1"}}
		c.start("a")
		c.start("b")
		term := c.members["a"].r.Status().Term
		time.Sleep(time.Minute)
		for _, name := range []string{"a", "b"} {
			if s := c.members[name].r.Status(); s.Leader != "" || s.Term > term {
				t.Errorf("%s has had an election: %+v", name, s)
			}
		}
	})
}

func TestRemovedServerIsNoLongerCalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 6, Config{})
		defer c.stop()
		c.mustPropose(1, 5)
		c.remove("c")
		time.Sleep(time.Minute)
		l := c.net.listen("c:1")
		defer l.Close()
		select {
		case conn := <-l.accept:
			conn.Close()
			t.Error("the leader still calls the removed server")
		case <-time.After(time.Minute):
		}
	})
}

func TestANewAddressInTheLogIsUsedAtOnce(t *testing.T) {
	book := newAddressBook(Config{Name: "a", Servers: clusterServers})
	for _, logged := range []raft.ServerAddress{"b:1", "b:2"} {
		if got := book.lookUp("b", logged); got != logged {
			t.Errorf("b is called at %s, and the log has %s", got, logged)
		}
	}
}

// Only a majority that names the same voters gives the floor. Removed servers may still answer, with old terms.
func TestFloorComesFromThePresentVoters(t *testing.T) {
	a := newAdmission(nil, Config{Name: "a", Servers: clusterServers})
	answer := func(from raft.ServerID, term uint64, voters ...string) {
		var c Config
		for _, name := range voters {
			c.Servers = append(c.Servers, Server{name, name + ":1"})
		}
		a.note(reply{from: from, asked: term, term: term, servers: c.servers()})
	}
	answer("b", 2, "a", "b", "c")
	answer("c", 3, "a", "d", "e")
	answer("d", 7, "a", "d", "e")
	if a.floor != 0 {
		t.Fatalf("floor %d with one of three voters", a.floor)
	}
	answer("e", 6, "a", "d", "e")
	if a.floor != 7 {
		t.Errorf("floor %d, want 7", a.floor)
	}
}
