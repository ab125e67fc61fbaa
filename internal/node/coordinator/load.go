package coordinator

import (
	"maps"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
)

func sampled() bool { return rand.Uint32()%hotSample == 0 }

// noteKey counts a request for a key, for its partition and for its vnode.
func (c *Coordinator) noteKey(ns *topology.Namespace, key []byte, write bool) {
	if sampled() {
		c.hot.draw(ns.ID, key, write, time.Now())
		c.drawPartition(ns, key, write)
	}
}

func (c *Coordinator) drawPartition(ns *topology.Namespace, key []byte, write bool) {
	if p, shared := ns.Partition.Of(key); shared {
		c.hotPartitions.draw(ns.ID, p, write, time.Now())
	}
	c.vnodeLoads.draw(storage.Place{Namespace: ns.ID, Vnode: c.cfg.Fence.Topology().VnodeOf(ns, key)})
}

// HotPartitions is HotKeys for partition keys.
func (c *Coordinator) HotPartitions(limit int) []HotKey {
	partitions, _, _ := c.hotPartitions.top(limit, time.Now())
	return partitions
}

func (c *Coordinator) busiestPartition() float64 {
	if busiest := c.HotPartitions(1); len(busiest) > 0 {
		return busiest[0].ReadsPerSecond + busiest[0].WritesPerSecond
	}
	return 0
}

const (
	// loadMemory is the time constant of vnodeLoads. A move should not follow a burst.
	loadMemory = 5 * time.Minute
	// maxLoadPlaces bounds how many places are counted. Quiet ones leave, and busy ones are the first to come.
	maxLoadPlaces = 1 << 14
)

// vnodeLoads has exponentially weighted moving averages of the keys a second that are asked for in each place.
type vnodeLoads struct {
	mu        sync.Mutex
	perSecond map[storage.Place]float64
	decayed   time.Time
}

func (l *vnodeLoads) draw(p storage.Place) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.decay(); len(l.perSecond) < maxLoadPlaces || l.perSecond[p] > 0 {
		l.perSecond[p] += hotSample / loadMemory.Seconds()
	}
}

// REQUIRES: l.mu is held.
func (l *vnodeLoads) decay() {
	age := time.Since(l.decayed)
	if age < hotWindow {
		return
	}
	next, factor := map[storage.Place]float64{}, math.Exp(-age.Seconds()/loadMemory.Seconds())
	for p, rate := range l.perSecond {
		if rate*factor*loadMemory.Seconds() > hotSample/2 {
			next[p] = rate * factor
		}
	}
	l.perSecond, l.decayed = next, time.Now()
}

// VnodeLoads returns how many keys a second this node was asked for in each place, over the last minutes.
func (c *Coordinator) VnodeLoads() map[storage.Place]float64 {
	l := &c.vnodeLoads
	l.mu.Lock()
	defer l.mu.Unlock()
	l.decay()
	return maps.Clone(l.perSecond)
}
