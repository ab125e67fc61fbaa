package regions

import (
	"bytes"
	"fmt"
	"net"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// line carries so many bytes a second, for all its connections together.
type line struct {
	sync.Mutex
	rate int
	free time.Time
}

func (l *line) carry(from, to net.Conn) {
	defer to.Close()
	for b := make([]byte, max(1024, l.rate/8)); ; {
		n, err := from.Read(b)
		l.Lock()
		wait := max(0, time.Until(l.free)) + time.Duration(n)*time.Second/time.Duration(l.rate)
		l.free = time.Now().Add(wait)
		l.Unlock()
		time.Sleep(wait)
		if _, failure := to.Write(b[:n]); err != nil || failure != nil {
			return
		}
	}
}

const quick = 1 << 20

// balance leads an address in the network of c to another cluster. The nodes of c reach it at a rate, and kvctl quickly.
func (c *cluster) balance(address string, to *cluster, rate int) net.Listener {
	l, err := c.Net.Listen(address)
	if err != nil {
		c.t.Fatal(err)
	}
	go func() {
		shared := &line{rate: rate}
		for near, err := l.Accept(); err == nil; near, err = l.Accept() {
			far, err := to.Dialer(sim.Operator)(c.t.Context(), to.Endpoints()[0])
			if err != nil {
				near.Close()
				continue
			}
			back := &line{rate: quick}
			if host, _, _ := net.SplitHostPort(near.RemoteAddr().String()); slices.Contains(topology.Convert(c.nodes(), c.Host), host) {
				back = shared
			}
			go back.carry(far, near)
			go (&line{rate: quick}).carry(near, far)
		}
	}()
	return l
}

// twins runs a test with two clusters that have the same addresses in two networks, and reach each other through balancers.
func twins(t *testing.T, rate int, test func(t *testing.T, eu, us *cluster)) {
	bubbleIn(t, false, func(t *testing.T, start func(string, sim.Config) *cluster) {
		eu, us := start("eu", sim.Config{Nodes: 1, Seed: 1}), start("us", sim.Config{Nodes: 1, Seed: 2})
		for address, c := range map[string]*cluster{"10.8.0.1:7400": eu, "10.8.0.2:7400": us} {
			defer eu.balance(address, c, rate).Close()
			defer us.balance(address, c, rate).Close()
			clitest.SaveContext(t, c.config, c.name, connect.Context{Endpoints: []string{address}})
		}
		test(t, eu, us)
	})
}

func (c *cluster) put(key string, size int, opts ...client.CallOption) {
	c.t.Helper()
	if _, err := c.client.Put(c.t.Context(), []byte(key), bytes.Repeat([]byte{0xff}, size), opts...); err != nil {
		c.t.Fatal(err)
	}
}

// equal checks that two clusters have so many records, with the same values and expiries.
func equal(count int, a, b *cluster, opts ...client.CallOption) {
	a.t.Helper()
	here, there := a.records(opts...), b.records(opts...)
	if len(here) != count || len(there) != count {
		a.t.Errorf("there are %d and %d records, want %d", len(here), len(there), count)
	}
	for key, r := range here {
		other := there[key]
		if r.Version.Changed, other.Version.Changed = 0, 0; !reflect.DeepEqual(r, other) { // conditional namespaces have none
			a.t.Errorf("%q differs: %d bytes until %v, and %d until %v", key, len(r.Value), r.ExpiresAt, len(other.Value), other.ExpiresAt)
		}
	}
}

func TestClustersWithTheSameAddresses(t *testing.T) {
	twins(t, quick, func(t *testing.T, eu, us *cluster) {
		eu.do("put old 1")
		eu.do("link add us -n default")
		eu.do("put a 1")
		us.do("put b 1")
		eu.do("link rm us")
		has("a=1 b=1 old=1", eu, us)
	})
}

func TestASlowLine(t *testing.T) {
	for name, tc := range map[string]struct {
		rate, records, size int
		first               bool
	}{
		"a backlog at 8 kbit/s":           {1 << 10, 150, 1000, false},
		"the largest value":               {96 << 10, 1, 16 << 20, false},
		"the largest value in first copy": {96 << 10, 1, 16 << 20, true},
	} {
		t.Run(name, func(t *testing.T) {
			twins(t, tc.rate, func(t *testing.T, eu, us *cluster) {
				eu.do("config set max_value_bytes 16MiB")
				if !tc.first {
					eu.do("link add us -n default")
					eu.eventually("link ls", "running")
				}
				time.Sleep(time.Second)
				for i := range tc.records {
					eu.put(fmt.Sprint(i), tc.size)
				}
				if tc.first {
					eu.do("link add us -n default")
				}
				time.Sleep(80 * time.Second)
				us.do("link ls", "this cluster is far behind")
				eu.do("health", "degraded", "us is far behind")
				us.eventually("health -o json", `"ok"`)
				equal(tc.records, eu, us)
			})
		})
	}
}

// Each kind of value is written before the link, which copies it, and right before its removal.
func TestRemovalLeavesNothingOut(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		kinds := map[string]string{"plain": "", "expiring": "--ttl 2h", "partitioned": "--partition tag", "conditional": "--conditional"}
		write := func(when string) {
			for name := range kinds {
				in := client.Namespace(name)
				eu.put(when+"empty", 0, in)
				eu.put(when+"large", 1<<20, in)
				eu.put(when+"\x00\xff", 1, in, client.TTL(client.Never))
				for _, key := range []string{"brief", "extended", "deleted"} {
					eu.put(when+key, 1, in, client.TTL(time.Hour))
				}
				eu.do("ttl " + when + "extended 3h -n " + name)
				eu.do("del " + when + "deleted -n " + name)
			}
			both := []client.Operation{{Key: []byte(when + "brief"), Value: []byte("1"), TTL: time.Hour}, {Key: []byte(when + "\x00\xff"), Value: []byte("2")}}
			if _, err := eu.client.Commit(t.Context(), both, client.Namespace("conditional")); err != nil {
				t.Fatal(err)
			}
		}
		var names []string
		for name, flags := range kinds {
			eu.do("namespace create " + name + " " + flags)
			names = append(names, name)
		}
		write("{a}")
		eu.do("link add us --one-way -n " + strings.Join(names, ","))
		time.Sleep(20 * time.Second)
		write("{b}")
		eu.do("link rm us")
		for name := range kinds {
			equal(10, eu, us, client.Namespace(name))
		}
	})
}

func TestRemovalWithAWrongContext(t *testing.T) {
	twins(t, quick, func(t *testing.T, eu, us *cluster) {
		eu.do("link add us -n default --one-way")
		clitest.SaveContext(t, eu.config, "us", connect.Context{Endpoints: eu.Endpoints()})
		eu.refuses("link rm us", "leads to another cluster", "nothing was removed")
		eu.do("link rm us --force", "the link stays in us", "left out")
	})
}
