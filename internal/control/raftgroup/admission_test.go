package raftgroup

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// A server that lost its disk does not help one that is behind to lead. Once the one that has everything is back, it
// takes part again.
func TestEmptiedServerDoesNotVote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, Config{})
		defer c.stop()
		c.mustPropose(1, 5)
		c.waitEqual()
		c.crash("c")
		c.mustPropose(6, 10) // a and b have them
		c.crash("a")
		c.crash("b")
		c.wipe("b")
		c.start("b")
		c.start("c")
		time.Sleep(time.Minute)
		if s := c.members["c"].r.Status(); s.Leader != "" || s.State == "leader" {
			t.Fatalf("a server that lacks commands is elected: %+v", s)
		}
		if got := c.members["b"].r.Absent(); got == nil || !got.Joins || !slices.Equal(got.Silent, []string{"a"}) {
			t.Errorf("b says of itself: %+v", got)
		}
		c.start("a")
		c.present("b")
		c.mustPropose(11, 12)
		if got := c.waitEqual(); !slices.Equal(got, numbers(1, 12)) {
			t.Errorf("commands %v", got)
		}
		c.crash("c")
		c.mustPropose(13, 14)
	})
}

// A server that lost its disk is there again soon with any leader, also if the others have a snapshot in place of the
// first entries.
func TestEmptiedServerReturns(t *testing.T) {
	for _, snapshots := range []bool{false, true} {
		t.Run(fmt.Sprint("snapshots=", snapshots), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				config := Config{}
				if snapshots {
					config = Config{SnapshotInterval: 100 * time.Millisecond, SnapshotThreshold: 4, TrailingLogs: 2}
				}
				c := newCluster(t, 2, config)
				defer c.stop()
				from := 1
				for range 6 {
					c.mustPropose(from, from+9)
					time.Sleep(time.Second)
					name := clusterServers[c.rng.IntN(3)].Name
					c.crash(name)
					c.wipe(name)
					c.start(name)
					c.present(name)
					from += 10
				}
				if got := c.waitEqual(); !slices.Equal(got, numbers(1, from-1)) {
					t.Errorf("commands %v", got)
				}
			})
		})
	}
}

// Two of five servers lose their disks at once while a third one is away: the others go on, and take them in.
func TestTwoOfFiveEmptied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		servers := append(slices.Clone(clusterServers), Server{"d", "d:1"}, Server{"e", "e:1"})
		c := unfounded(t, 3, Config{}, servers)
		defer c.stop()
		for _, s := range servers {
			c.start(s.Name)
		}
		c.present("a", "b", "c", "d", "e")
		c.mustPropose(1, 10)
		for _, name := range []string{"a", "b"} {
			c.crash(name)
			c.wipe(name)
			c.start(name)
		}
		c.present("a", "b")
		c.mustPropose(11, 20)
		c.waitEqual()
		c.crash("c")
		c.crash("d")
		c.mustPropose(21, 30)
		if got := c.waitEqual(); !slices.Equal(got, numbers(1, 30)) {
			t.Errorf("commands %v", got)
		}
	})
}

// A group is founded by all of its servers. Two that lost their disks found none while the third one is away, and do
// not elect it when it is back.
func TestFoundingTakesAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := unfounded(t, 4, Config{}, clusterServers)
		defer c.stop()
		nobody := func(names ...string) {
			t.Helper()
			time.Sleep(time.Minute)
			for _, name := range names {
				if s := c.members[name].r.Status(); s.Leader != "" {
					t.Fatalf("%s has a leader: %+v", name, s)
				}
			}
		}
		c.start("a")
		c.start("b")
		nobody("a", "b")
		if got := c.members["a"].r.Absent(); got == nil || got.Joins || !slices.Equal(got.Silent, []string{"c"}) || !slices.Equal(got.Empty, []string{"b"}) {
			t.Errorf("a says of itself: %+v", got)
		}
		c.crash("a")
		c.start("a")
		c.start("c")
		c.present("a", "b", "c")
		c.mustPropose(1, 10)
		c.waitEqual()
		for _, name := range []string{"a", "b", "c"} {
			c.crash(name)
		}
		c.wipe("a")
		c.wipe("b")
		c.start("a")
		c.start("b")
		nobody("a", "b")
		c.start("c")
		nobody("a", "b", "c")
	})
}

// Calls on a server that does not take part yet end, and so does the server.
func TestAbsentServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := unfounded(t, 5, Config{}, clusterServers)
		defer c.stop()
		c.start("a")
		r := c.members["a"].r
		ctx := context.Background()
		if _, err := r.Propose(ctx, []byte("x")); err != ErrNotLeader {
			t.Errorf("Propose: %v", err)
		}
		if err := r.HandOver(ctx); err != ErrNotLeader {
			t.Errorf("HandOver: %v", err)
		}
		if s := r.Status(); s.State != "absent" || r.IsLeader() {
			t.Errorf("status %+v", s)
		}
	})
}
