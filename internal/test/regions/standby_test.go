package regions

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// acrossSites calls f for each direction between the processes of two clusters, which have one orchestrator each.
func acrossSites(a, b *cluster, f func(from, to string)) {
	for _, x := range append(a.nodes(), "orch1") {
		for _, y := range append(b.nodes(), "orch1") {
			f(a.Host(x), b.Host(y))
			f(b.Host(y), a.Host(x))
		}
	}
}

// promote promotes the standby of a shop, and checks what it has.
func (c *cluster) promote(namespace string, s *shop) {
	c.t.Helper()
	issued := s.lastVersion()
	c.do("standby promote --yes -n "+namespace, "it has the writes of eu up to")
	s.close()
	r, err := c.Control("orch1").GetStandby(c.t.Context(), &adminv1.GetStandbyRequest{Namespace: namespace})
	if err != nil {
		c.t.Fatal(err)
	}
	s.checkMoment(c, hlc.Timestamp(r.GetPair().GetMoment()), issued)
}

func TestSwitchingToAStandbyAndBack(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		eu.do("namespace create shop --redis")
		s := openShop(eu, "shop", 1)
		defer s.close()
		eu.do("standby add us -n shop", "follows")
		us.refuses("put k 1 -n shop", "standby")
		for _, to := range []*cluster{us, eu} {
			eu.do("standby switch -n shop", "is the primary in "+to.name)
			s.at.Store(to.client)
			time.Sleep(5 * time.Second)
		}
		eu.do("namespace set shop --partition tag")
		us.eventually("namespace show shop", "redis, by tag")
		us.do("standby switch -n shop", "is the primary in us")
		s.close()
		if s.check(us); s.mu.longest > 2*time.Second {
			t.Errorf("a request took %s", s.mu.longest)
		}
		eu.do("standby rm -n shop")
		us.do("standby ls", "no namespace")
		eu.refuses("put k 1 -n shop", "read-only")
	})
}

// Clients of Redis look for the master again after they were disconnected. After READONLY, some of them give up.
func TestASwitchDisconnectsClientsOfRedis(t *testing.T) {
	bubble(t, func(t *testing.T, start func(string, sim.Config) *cluster) {
		eu, us := start("eu", sim.Config{Redis: true}), start("us", sim.Config{Redis: true})
		eu.do("namespace set default --redis")
		eu.do("namespace create other")
		eu.do("standby add us -n default", "follows")
		open := func(args ...string) *resp.Conn {
			conn := eu.Redis("node2")
			if reply, err := conn.Do(args...); err != nil || reply[0] == '-' {
				t.Fatalf("%s: %q, %v", args, reply, err)
			}
			return conn
		}
		writer, subscriber, bystander := open("PING"), open("SUBSCRIBE", "news"), open("SELECT", "other")
		defer bystander.Close()
		defer subscriber.Close()
		acknowledged := make(chan int, 1)
		go func() {
			defer writer.Close()
			for n := 0; ; n++ {
				if reply, err := writer.Do("INCR", "n"); err != nil || reply[0] != ':' {
					if reply != "" {
						t.Errorf("a write during the switch got %q", reply)
					}
					acknowledged <- n
					return
				}
				time.Sleep(20 * time.Millisecond)
			}
		}()
		eu.do("standby switch -n default", "is the primary in us")
		us.redis("INCRBY n 0", fmt.Sprintf(":%d\r\n", <-acknowledged))
		if reply, err := subscriber.Receive(); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("the subscriber is still connected: %q, %v", reply, err)
		}

		late := open("GET", "n") // a load balancer has not noticed yet
		defer late.Close()
		if err := late.Send(append(resp.Encode("PING"), resp.Encode("INCR", "n")...)); err != nil {
			t.Fatal(err)
		}
		for _, want := range []string{"+PONG\r\n", ""} {
			if reply, err := late.Receive(); reply != want {
				t.Errorf("a late client got %q, %v; want %q", reply, err, want)
			}
		}
		if reply, err := bystander.Do("SET", "k", "1"); reply != "+OK\r\n" {
			t.Errorf("a client of another namespace got %q, %v", reply, err)
		}
		time.Sleep(time.Minute)
		eu.redis("INCR n", "-READONLY ")
	})
}

// The worker takes jobs as Celery does. One that is neither queued nor noted is lost.
func TestAWorkerNotesItsJobBeforeASwitch(t *testing.T) {
	bubble(t, func(t *testing.T, start func(string, sim.Config) *cluster) {
		eu, us := start("eu", sim.Config{Redis: true}), start("us", sim.Config{Redis: true})
		eu.do("namespace set default --redis")
		eu.redis("RPUSH jobs"+strings.Repeat(" job", 1000), ":1000")
		eu.do("standby add us -n default", "follows")
		var workers sync.WaitGroup
		for _, node := range eu.nodes() {
			worker := eu.Redis(node)
			workers.Go(func() {
				defer worker.Close()
				for _, err := worker.Do("BRPOP", "jobs", "1"); err == nil; _, err = worker.Do("BRPOP", "jobs", "1") {
					time.Sleep(50 * time.Millisecond)
					if reply, err := worker.Do("RPUSH", "noted", "job"); err != nil || reply[0] != ':' {
						t.Errorf("a job cannot be noted: %q, %v", reply, err)
						return
					}
				}
			})
		}
		eu.do("standby switch -n default", "is the primary in us")
		workers.Wait()
		us.redis("EVAL return(redis.call('LLEN','jobs')+redis.call('LLEN','noted')) 0", ":1000")
	})
}

func TestAPlainStandby(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		eu.do("put a 1")
		eu.do("put b 1")
		eu.do("standby add us -n default")
		acrossSites(eu, us, eu.Net.Cut)
		eu.do("del a")
		time.Sleep(15 * time.Minute) // longer than the feed reaches back
		eu.do("health", "is more than a minute behind")
		has("a=1 b=1", us)
		acrossSites(eu, us, eu.Net.Heal)
		us.eventually("get a", "there is no key")
		eu.do("put c 1 -w one")
		eu.do("standby switch -n default")
		has("b=1 c=1", us)
	})
}

// The site is lost as soon as the standby has all records. Its clock is ahead, and it continues to write.
func TestPromotionAndTheReturnOfThePrimary(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		eu.do("namespace create shop --redis")
		s := openShop(eu, "shop", 1)
		defer s.close()
		time.Sleep(10 * time.Second)
		eu.do("standby add us -n shop")
		acrossSites(eu, us, eu.Net.Cut)
		eu.do("put unseen 1 -n shop")
		us.promote("shop", s)

		acrossSites(eu, us, eu.Net.Heal)
		time.Sleep(10 * time.Second)
		eu.refuses("put k 1 -n shop", "standby")
		eu.eventually("get unseen -n shop-before", "1")
		eu.refuses("get unseen -n shop", "there is no key")
		eu.do("standby switch -n shop", "is the primary in eu")
	})
}

func TestTokensRiseAfterAPromotion(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		eu.setClocks(20 * time.Second)
		eu.do("namespace create shop --conditional")
		s := openShop(eu, "shop", 1)
		defer s.close()
		eu.do("standby add us -n shop")
		time.Sleep(30 * time.Second)
		acrossSites(eu, us, eu.Net.Cut)
		time.Sleep(30 * time.Second)
		us.promote("shop", s)
	})
}

// The site is lost, and the standby's cluster loses power, while copiers are in the middle of transactions. A write that one replica has
// may be gone afterwards, and one that two have stays, although the copier has not heard so yet.
func TestPromotionAfterAPowerCut(t *testing.T) {
	t.Run("one replica has a write", func(t *testing.T) { promoteAfterAPowerCut(t, 1) })
	t.Run("two replicas have it", func(t *testing.T) { promoteAfterAPowerCut(t, 2) })
}

func promoteAfterAPowerCut(t *testing.T, holders int) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		var shops []*shop
		for i := range 4 {
			eu.do(fmt.Sprint("namespace create --conditional --partition tag shop", i))
			shops = append(shops, openShop(eu, fmt.Sprint("shop", i), 1))
			defer shops[i].close()
			eu.do(fmt.Sprint("standby add us -n shop", i))
		}
		near := map[string]bool{}
		for _, node := range us.nodes() {
			near[us.Host(node)] = true
		}
		eu.Net.SetLatency(func(from, to string) (base, jitter time.Duration) {
			if near[from] && near[to] {
				return 20 * time.Millisecond, 20 * time.Millisecond
			}
			return time.Millisecond, 0
		})
		time.Sleep(10 * time.Second)
		replicas := topology.Convert(us.nodes(), us.ClientOf)
		for _, replica := range replicas {
			defer replica.Close()
		}
		counter := func() int {
			var counts []int
			for _, replica := range replicas {
				v, err := replica.Get(t.Context(), []byte("counter"), shops[0].in, client.R("one"))
				if err != nil {
					t.Fatal(err)
				}
				n, err := strconv.Atoi(string(v.Value))
				if err != nil {
					t.Fatal(err)
				}
				counts = append(counts, n)
			}
			slices.Sort(counts)
			return counts[len(counts)-holders]
		}
		for before, began := counter(), time.Now(); counter() == before; {
			if time.Since(began) > time.Minute {
				t.Fatal("the standby does not follow")
			}
		}
		acrossSites(eu, us, eu.Net.Cut)
		for _, node := range us.nodes() {
			us.Crash(node, sim.PowerCut)
		}
		for _, node := range us.nodes() {
			us.Start(node)
		}
		for _, s := range shops {
			s.close()
		}
		for i, s := range shops {
			us.promote(fmt.Sprint("shop", i), s)
		}
	})
}

// The operators of the old primary do not know yet that its standby was promoted.
func TestAnOldPrimaryGivesUpItsConversion(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		eu.do("namespace create shop --redis")
		eu.do("standby add us -n shop")
		acrossSites(eu, us, eu.Net.Cut)
		us.do("standby promote -n shop --yes")
		us.do("put order 1 -n shop")
		eu.Crash("node3", sim.Kill) // so the switch waits
		time.Sleep(15 * time.Second)
		eu.do("namespace set shop --partition tag --force --wait=false")
		time.Sleep(10 * time.Second)

		acrossSites(eu, us, eu.Net.Heal)
		time.Sleep(5 * time.Second)
		eu.Start("node3")
		eu.eventually("get order -n shop", "1")
		if ran := eu.kvctl("operation show " + eu.lastOperation()); !strings.Contains(ran.Stdout+ran.Stderr, "is a standby now") {
			t.Errorf("the operation does not say why it has ended: %+v", ran)
		}
	})
}

// The old primary becomes the standby while its change of N is paused before the first step, or waits in the middle.
func TestAnOldPrimaryCopiesAfterItsChangeOfN(t *testing.T) {
	for name, change := range map[string]func(eu *cluster) (resume func()){
		"paused": func(eu *cluster) func() {
			eu.do("namespace set shop --n 2 --wait=false")
			eu.do("operation pause " + eu.lastOperation())
			return func() { eu.do("operation resume " + eu.lastOperation() + " --wait=false") }
		},
		"waiting": func(eu *cluster) func() {
			eu.Pause("node3")
			eu.do("namespace set shop --n 2 --wait=false")
			time.Sleep(time.Second)
			if eu.topology().Namespace("shop").AlsoN == 0 {
				eu.t.Fatal("the change of N is not under way")
			}
			return func() { eu.Resume("node3") }
		},
	} {
		t.Run(name, func(t *testing.T) {
			pair(t, func(t *testing.T, eu, us *cluster) {
				eu.do("namespace create shop")
				eu.do("standby add us -n shop")
				acrossSites(eu, us, eu.Net.Cut)
				us.do("standby promote -n shop --yes")
				us.do("put order 1 -n shop")
				resume := change(eu)

				acrossSites(eu, us, eu.Net.Heal)
				for began := time.Now(); eu.topology().Namespace("shop-next") == nil && time.Since(began) < 10*time.Second; {
					time.Sleep(time.Millisecond)
				}
				acrossSites(eu, us, eu.Net.Cut) // so the copy cannot end before the change
				resume()
				time.Sleep(15 * time.Second)
				acrossSites(eu, us, eu.Net.Heal)
				eu.eventually("get order -n shop", "1")
				if ns := eu.topology().Namespace("shop"); ns.N != 2 || ns.AlsoN != 0 {
					t.Errorf("the standby has N=%d, and also %d", ns.N, ns.AlsoN)
				}
			})
		})
	}
}
