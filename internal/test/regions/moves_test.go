package regions

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// withSlowMoves runs a test with a cluster whose moves copy 64 KiB a second.
func withSlowMoves(t *testing.T, test func(t *testing.T, c *cluster)) {
	single(t, sim.Config{Vnodes: 1, Node: func(cfg *node.Config) { cfg.MoveBytesPerSecond = 64 << 10 }}, test)
}

// putSized writes a value of some size.
func (c *cluster) putSized(key string, size int) {
	if _, err := c.client.Put(context.Background(), []byte(key), make([]byte, size)); err != nil {
		c.t.Error(err)
	}
}

// replaceDisk gives node3 an empty disk, and waits until its successor has all slots.
func (c *cluster) replaceDisk() {
	c.t.Helper()
	old := c.topology().Resolve("node3").Incarnation
	c.Crash("node3", sim.Kill)
	c.Wipe("node3")
	c.Start("node3")
	for began := time.Now(); c.topology().Node(old) != nil; time.Sleep(time.Second) {
		if time.Since(began) > 3*time.Minute {
			c.t.Fatalf("node3 is not replaced\n%s", c.kvctl("cluster status").Stdout)
		}
	}
}

func TestAMoveEndsWhileAFeedGrows(t *testing.T) {
	withSlowMoves(t, func(t *testing.T, c *cluster) {
		c.do("namespace set default --feed 1h")
		defer keepDoing(200*time.Millisecond, func(int) { c.putSized("busy", 20_000) })()
		time.Sleep(10 * time.Second)
		c.replaceDisk()
	})
}

func TestAMoveEndsWhileKeysAreAppended(t *testing.T) {
	withSlowMoves(t, func(t *testing.T, c *cluster) {
		defer keepDoing(200*time.Millisecond, func(i int) { c.putSized(fmt.Sprintf("log%06d", i), 20_000) })()
		time.Sleep(time.Minute) // until they fill several pages
		c.replaceDisk()
	})
}

// The log of the first namespace takes longer to copy than any later namespace lasts.
func TestAMoveEndsWhileNamespacesChange(t *testing.T) {
	withSlowMoves(t, func(t *testing.T, c *cluster) {
		c.do("namespace set default --feed 1h")
		for range 50 {
			c.putSized("busy", 20_000)
		}
		c.do("namespace create scratch0")
		defer keepDoing(10*time.Second, func(i int) {
			c.do(fmt.Sprintf("namespace create scratch%d", i+1))
			c.do(fmt.Sprintf("namespace drop scratch%d --yes", i))
		})()
		c.replaceDisk()
	})
}
