package coordinator

import (
	"container/list"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/localread"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// knownRegister is what this node knows of a register from its own last round. Losing it costs only time. It belongs to the proposer that
// serves the register.
type knownRegister struct {
	caspaxos.Last
	// epoch is that of the round. chainable is set unless a later one has failed: that may have left a record with the same base.
	epoch     uint64
	chainable bool
	// took is how long the round has lasted.
	took time.Duration
	// unchained is how many more rounds are to have both phases, and contendedRounds how many let other nodes go first.
	unchained, contendedRounds int
	// rows are those of a partition. certificate and promise are as in rowReader.
	rows                 partition.Cache
	certificate, promise hlc.Timestamp
	// view says which local reads the rows may answer. The proposer holds rowsMu while it changes them.
	view   localread.View
	rowsMu sync.RWMutex

	// The rest belongs to knownRegisters.
	at        namespacedKey
	element   *list.Element
	usedAt    time.Time
	quiet     bool
	sizeBytes int64
}

func (k *knownRegister) forget() {
	k.view.Close()
	k.rowsMu.Lock()
	defer k.rowsMu.Unlock()
	k.Last, k.chainable, k.rows, k.certificate, k.promise = caspaxos.Last{}, false, partition.Cache{}, 0, 0
}

// Row implements localread.Cache.
func (k *knownRegister) Row(key []byte) ([]byte, bool) {
	k.rowsMu.RLock()
	defer k.rowsMu.RUnlock()
	return k.rows.Row(key)
}

func (k *knownRegister) shrinkRows(sizeBytes int) {
	k.rowsMu.Lock()
	defer k.rowsMu.Unlock()
	k.rows.Shrink(sizeBytes)
}

// checkEpoch forgets a round whose majority may no longer be one.
func (k *knownRegister) checkEpoch(p *preparePhase) {
	if k.epoch < max(p.namespace.ChangedEpoch, p.topology.Ring[p.vnode].ChangedEpoch) && !mutant.On("chained-across-epochs") {
		k.forget()
	}
}

const (
	// knownBytes is about what a knownRegister takes without its key, record and rows.
	knownBytes = 512
	// A register can be evicted once it has had no round for minIdle, and is evicted after maxIdle.
	minIdle = time.Second
	maxIdle = 10 * time.Minute
)

// usualKnownBytes is the limit of knownRegisters until Coordinator.LimitCache is called, and maxKnownBytes bounds that.
const usualKnownBytes = 16 << 20

var maxKnownBytes = int64(metamorphic.Limit("coordinator.maxKnownBytes", 1<<30, 8<<10))

// knownRegisters keeps what proposers know after they have ended, and bounds its memory. It evicts the registers that were used least
// recently. If all are busy, the one that grows has to give up rows.
type knownRegisters struct {
	mu               sync.Mutex
	byKey            map[namespacedKey]*knownRegister
	byUse            list.List
	sizeBytes, limit int64
}

// get returns what is known of a register, which may be nothing.
// REQUIRES: the caller serves its queue.
func (all *knownRegisters) get(at namespacedKey) *knownRegister {
	all.mu.Lock()
	defer all.mu.Unlock()
	if k := all.byKey[at]; k != nil {
		if time.Since(k.usedAt) > contentionTime {
			k.contendedRounds = 0
		}
		return k
	}
	return &knownRegister{at: at}
}

// find returns what is known of a register, or nil. Only its proposer may use more of that than the view and Row.
func (all *knownRegisters) find(at namespacedKey) *knownRegister {
	all.mu.Lock()
	defer all.mu.Unlock()
	return all.byKey[at]
}

// keep counts the memory of a register after a round, or drops it unless it is worth that.
func (all *knownRegisters) keep(k *knownRegister, worthIt bool) {
	now, fixed := time.Now(), int64(knownBytes+len(k.at.key)+len(k.Record.Payload)+len(k.Record.Fields))
	if k.Record.Ledger != nil {
		fixed += int64(len(k.Record.Ledger.Requests))
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.remove(k); !worthIt {
		return
	}
	all.evict(fixed+int64(k.rows.SizeBytes()), now)
	room := min(all.limit, maxKnownBytes) - all.sizeBytes - fixed
	k.shrinkRows(int(room))
	if room >= 0 {
		k.sizeBytes, k.usedAt, k.element = fixed+int64(k.rows.SizeBytes()), now, all.byUse.PushFront(k)
		all.byKey[k.at], all.sizeBytes, k.quiet = k, all.sizeBytes+k.sizeBytes, !k.Record.IsOpenHead()
	}
}

// evict removes idle registers until so many more bytes fit.
// REQUIRES: all.mu is held.
func (all *knownRegisters) evict(sizeBytes int64, now time.Time) {
	for e := all.byUse.Back(); e != nil; e = all.byUse.Back() {
		k := e.Value.(*knownRegister)
		if idle := now.Sub(k.usedAt); idle < minIdle || idle < maxIdle && all.sizeBytes+sizeBytes <= min(all.limit, maxKnownBytes) {
			return
		}
		all.remove(k)
	}
}

// REQUIRES: all.mu is held.
func (all *knownRegisters) remove(k *knownRegister) {
	if k.element != nil {
		all.byUse.Remove(k.element)
		delete(all.byKey, k.at)
		all.sizeBytes, k.element = all.sizeBytes-k.sizeBytes, nil
	}
}

// SharesReads reports whether a get of a row is better off in a round than by asking the replicas itself: this node runs the rounds of its
// partition, which write nothing at present, and serves other requests. All reads that wait then share one check of the head. Between regions,
// it would take too long to wait for the check that is under way.
func (c *Coordinator) SharesReads(ns *topology.Namespace, key []byte) bool {
	if c.Admission.Busy() == 0 || !ns.Layout.IsZero() {
		return false
	}
	head := ns.RegisterOf(key)
	c.known.mu.Lock()
	k := c.known.byKey[namespacedKey{ns.ID, string(head)}]
	quiet := k != nil && k.quiet || k == nil && ns.Partition.IsKeyspace() // one of many partitions may not be read again
	c.known.mu.Unlock()
	return quiet && c.Proposes(ns, head)
}

// LimitCache sets how much memory proposers may take for records and rows that they know. Busy ones follow with their next round.
func (c *Coordinator) LimitCache(sizeBytes int64) {
	c.known.mu.Lock()
	defer c.known.mu.Unlock()
	c.known.limit = sizeBytes
	c.known.evict(0, time.Now())
}

// CachedBytes returns how much they take.
func (c *Coordinator) CachedBytes() int64 {
	c.known.mu.Lock()
	defer c.known.mu.Unlock()
	return c.known.sizeBytes
}
