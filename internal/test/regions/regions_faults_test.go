package regions

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

func TestRegionsUnderFaults(t *testing.T) {
	seeds(t, 1, func(t *testing.T, seed uint64) {
		spread(t, seed, 10, "eu=3,us=3,ap=3", func(t *testing.T, c *cluster) {
			rng := rand.New(rand.NewPCG(seed, 0))
			c.do("config set max_hint_age 20s")
			c.do(createLocal)
			c.do("namespace create each --w quorum@each --r quorum@local")
			c.do("namespace create accounts --conditional")
			loads := map[string]*workload{}
			for _, namespace := range []string{"local", "each", "default"} {
				loads[namespace] = newWorkload(t)
				defer loads[namespace].stop()
				for _, region := range regionNames {
					place := map[bool]string{true: region, false: "every region"}[namespace == "local"]
					loads[namespace].start(place, c.Client(client.WithRegion(region)), rng.Uint64(), client.Namespace(namespace))
				}
			}
			for round, lost := range rng.Perm(3) {
				mend := breakNode(rng, c)
				time.Sleep(time.Duration(rng.IntN(15)) * time.Second)
				mend()
				time.Sleep(5 * time.Second)

				c.Partition(c.processesIn(regionNames[lost]))
				c.countTwice(regionNames[(lost+1)%3], round)
				time.Sleep(time.Duration(rng.IntN(40)) * time.Second)
				c.Join(c.processesIn(regionNames[lost]))
				time.Sleep(10 * time.Second)
			}
			for _, load := range loads {
				load.stop()
			}
			time.Sleep(150 * time.Second) // for repair
			for namespace, load := range loads {
				load.check(topology.Convert(regionNames, func(region string) map[string]client.Record {
					return c.records(client.Namespace(namespace), client.R("one@"+region))
				})...)
			}
		})
	})
}

// countTwice raises two keys in a transaction, and checks how often that was done before.
func (c *cluster) countTwice(region string, before int) {
	own := c.Client(client.WithRegion(region), client.WithNamespace("accounts"))
	defer own.Close()
	err := own.Transaction(c.t.Context(), func(tx *client.Transaction) error {
		for _, key := range [][]byte{[]byte("a"), []byte("b")} {
			v, err := tx.Get(c.t.Context(), key)
			if err != nil && !errors.Is(err, client.ErrNotFound) || len(v.Value) != before {
				return fmt.Errorf("%s is %q after %d transactions: %w", key, v.Value, before, err)
			}
			tx.Put(key, append(v.Value, 'x'))
		}
		return nil
	})
	if err != nil {
		c.t.Errorf("a transaction in %s: %v", region, err)
	}
}

func breakNode(rng *rand.Rand, c *cluster) (mend func()) {
	node := c.nodes()[rng.IntN(len(c.nodes()))]
	switch rng.IntN(5) {
	case 0:
		c.Pause(node)
		return func() { c.Resume(node) }
	case 1: // its writes reach one replica only
		c.Isolate(node)
		return func() { c.Reconnect(node) }
	case 2:
		c.Crash(node, sim.Kill)
		c.Wipe(node)
		return func() { c.Start(node); c.awaitReplacement() }
	}
	c.Crash(node, sim.PowerCut)
	return func() { c.Start(node) }
}

func (c *cluster) awaitReplacement() {
	c.t.Helper()
	for began := time.Now(); len(c.topology().Nodes) > len(c.nodes()); time.Sleep(5 * time.Second) {
		if time.Since(began) > 3*time.Minute {
			c.t.Fatalf("a node is not replaced\n%s", c.kvctl("cluster status").Stdout)
		}
	}
}
