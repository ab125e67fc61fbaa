package regions

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
)

// wantTrips makes a request several times, and checks how many round trips between regions the last ones take in virtual time.
func wantTrips(t *testing.T, want float64, what string, request func() error) {
	t.Helper()
	const warmUp, counted = 4, 40
	for i := range warmUp + counted {
		began := time.Now()
		if err := request(); err != nil {
			t.Fatalf("%s: %v", what, err)
		}
		if got := math.Floor(float64(time.Since(began)) / float64(roundTrip)); i >= warmUp && got != want {
			t.Errorf("%s, number %d: %g round trips, want %g", what, i+1, got, want)
			return
		}
	}
}

// commands returns a request that sends the next of some commands, with a new number for each #.
func commands(conn *resp.Conn, lines ...string) func() error {
	sent := 0
	return func() error {
		sent++
		words := strings.Fields(strings.ReplaceAll(lines[sent%len(lines)], "#", fmt.Sprint(sent*7919%5000)))
		reply, err := conn.Do(words...)
		if strings.HasPrefix(reply, "-") {
			return errors.New(reply)
		}
		return err
	}
}

func TestRoundTripsOfRedis(t *testing.T) {
	spread(t, 1, 3, "eu=1,us=1,ap=1", func(t *testing.T, c *cluster) {
		c.do("namespace create redis --redis --database-0 --n 3 --proposer-region us", "us")
		// The sweeper asks about the pages of a new collection with a round of its own, for which a command would wait. With this pause,
		// none of its passes falls into the moment in which the list gets its first pages.
		time.Sleep(3 * time.Second)
		here, far := c.Redis("node2"), c.Redis("node1")
		defer here.Close()
		defer far.Close()
		if master, err := far.Do("sentinel", "get-master-addr-by-name", "mymaster"); !strings.Contains(master, c.Host("node2")) {
			t.Errorf("the master is %q, %v; want the node in us", master, err)
		}
		for from := 0; from < 5000; from += 250 {
			zadd := []string{"zadd", "zset"}
			for i := from; i < from+250; i++ {
				zadd = append(zadd, fmt.Sprint(i), fmt.Sprint("member", i))
			}
			if reply, err := here.Do(zadd...); err != nil || !strings.HasPrefix(reply, ":250") {
				t.Fatal(reply, err)
			}
		}
		job := strings.Repeat("j", 500)
		for _, lines := range [][]string{
			{"incr n"}, {"set s #"}, {"set brief # ex 60"}, {"get s"}, {"mget s n"}, {"incr n", "get n"},
			{"lpush list " + job}, {"lmove list other right left"}, {"rpop empty"}, {"xadd stream * job " + job}, {"hset hash field# " + job}, {"lrange other 0 -1"},
			{"zadd zset #.5 member#"}, {"zrank zset member#"}, {"zincrby zset 1 member#", "zrange zset 0 9"},
			{"eval return(redis.call('incr',redis.call('get',KEYS[1])or'undeclared')) 1 absent"},
		} {
			wantTrips(t, 1, fmt.Sprintf("%.30s", lines), commands(here, lines...))
		}
		wantTrips(t, 2, "a key that the proposer has not used", commands(here, "set new# v"))
		wantTrips(t, 2, "a write at another node", commands(far, "incr n"))
		time.Sleep(time.Second) // a get that meets the prune of the head reads its row again
		wantTrips(t, 1, "a get at another node", commands(far, "get n"))
	})
}

func TestRoundTripsOfTheClient(t *testing.T) {
	spread(t, 1, 3, "eu=1,us=1,ap=1", func(t *testing.T, c *cluster) {
		c.refuses("namespace create a --conditional --proposer-region mars", "eu,us,ap")
		c.refuses("namespace create a --proposer-region us", "not conditional")
		c.do("namespace create a --conditional --partition prefix:/:1 --n 3 --proposer-region us")
		// The network delays nothing that a client sends, so only the hop of a node that is not the proposer would count.
		db, near, in := c.Client(client.WithRegion("eu")), c.Client(client.WithRegion("us")), client.Namespace("a")
		defer db.Close()
		defer near.Close()
		ctx := t.Context()
		for _, key := range []string{"alone", "p/"} {
			var version client.Version
			wantTrips(t, 1, "a put of "+key, func() error {
				r, err := db.Put(ctx, []byte(key), nil, in)
				version = r.Version
				return err
			})
			wantTrips(t, 1, "a conditional put of "+key, func() error {
				r, err := db.Put(ctx, []byte(key), nil, in, client.IfVersion(version))
				version = r.Version
				return err
			})
			wantTrips(t, 1, "a refused put of "+key, func() error {
				if _, err := db.Put(ctx, []byte(key), nil, in, client.IfAbsent()); !errors.Is(err, client.ErrConflict) {
					return fmt.Errorf("no conflict: %v", err)
				}
				return nil
			})
			wantTrips(t, 1, "a get of "+key, func() error {
				_, err := near.Get(ctx, []byte(key), in)
				return err
			})
		}
		wantTrips(t, 1, "a transaction within a partition", func() error {
			_, err := db.Commit(ctx, []client.Operation{{Key: []byte("p/x")}, {Key: []byte("p/y")}}, in)
			return err
		})
		wantTrips(t, 1, "commands of Redis", func() error {
			_, err := db.Redis(ctx, client.RedisCall{Key: []byte("p/list"), Commands: [][]string{{"rpush", "p/list", "job"}}, Writes: true}, in)
			return err
		})
		dir := t.TempDir()
		c.do("backup create " + dir)
		c.do("restore " + dir + " -n a --as b")
		c.do("namespace show b -o json", `"proposer_region": "us"`)
		c.cutOff(c.processesIn("us"))
		c.eventually("incr p/n -n a", "1")
	})
}
