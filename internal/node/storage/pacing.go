package storage

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

const (
	// maxReadAmp is how many levels and sublevels a read should have to search.
	maxReadAmp = 8
	// paceHorizon is the time in which writes at the admitted rate would use up the headroom.
	paceHorizon = 500 * time.Millisecond
	// minPaceRate is how many bytes a second are admitted without headroom.
	minPaceRate = 256 << 10
	// maxPaceDelay bounds the delay of one commit, so that it ends before its caller gives up.
	maxPaceDelay = time.Second
	// ownBurst is how far a namespace may be ahead of its share without waiting.
	ownBurst = 100 * time.Millisecond
	// memTableOverhead is about what a memtable needs for an entry besides its key and record.
	memTableOverhead = 64
)

// pacer is admission control for writes. Pebble accepts them at full speed until level 0 or the memtables reach a limit, and then
// stops them all. Long before that, every read has to search a dozen sublevels.
//
// The headroom is how many bytes may still be written before a limit is reached. While compactions or flushes are behind, writes are
// admitted at headroom/paceHorizon bytes a second at most, so that it never runs out. But a compaction frees headroom only at its end, and
// writers would take all of it at once and then wait for the next. So sustainedRate spreads them out.
//
// Each namespace also has a clock of its own, which runs at an equal share of the rate (Zhang, "Virtual clock", 1990). A commit waits for
// the earlier of the two clocks. So a namespace that writes less than its share never waits for the debts of the others.
type pacer struct {
	// changed is signalled when Pebble has begun or ended a flush or a compaction.
	changed chan struct{}
	// shared is set if several namespaces have written of late.
	shared atomic.Bool
	mu     struct {
		sync.Mutex
		// behind is set while compactions or flushes are. room is the headroom if the present memtable were empty, and written what it has.
		behind        bool
		room, written int64
		sustained     sustainedRate
		// next is when the writes that were admitted are paid for.
		next    time.Time
		delayed time.Duration
		// own has next for the namespaces that have written of late, and rate is the last one that was admitted.
		own    map[uint32]time.Time
		pruned time.Time
		rate   float64
		// total is the size of all writes.
		total uint64
	}
}

// lsmShape is what the pacer knows of the tree.
type lsmShape struct {
	// sublevels are those of level 0, and levels the others that have tables. unflushed counts the full memtables.
	sublevels, levels, unflushed int
	compacting                   bool
}

// shapeOf counts memtables by their bytes. After a start, Pebble begins with small ones, and flushes none until half a dozen are full.
func shapeOf(m *pebble.Metrics, memTableBytes uint64) lsmShape {
	sublevels := int(m.Levels[0].Sublevels)
	return lsmShape{sublevels, m.ReadAmp() - sublevels, max(int(m.MemTable.Size/memTableBytes)-1, 0), m.Compact.NumInProgress > 0}
}

// headroom returns how many memtables may fill before a limit is exceeded, and whether compactions or flushes are behind.
func (s lsmShape) headroom() (memTables int, behind bool) {
	// Level 0 must be able to reach the size at which it is compacted, however many levels there are.
	most := max(maxReadAmp-s.levels, compactSublevels+1)
	memTables = min(most+1-s.sublevels, stopWritesMemTables) - s.unflushed
	return memTables, s.sublevels+s.unflushed > compactSublevels || s.unflushed > 1
}

func (p *pacer) observe(s lsmShape, memTableBytes uint64, now time.Time) {
	memTables, behind := s.headroom()
	p.mu.Lock()
	defer p.mu.Unlock()
	// A quarter of a memtable is left for what is admitted without headroom.
	p.mu.behind, p.mu.room = behind, int64(4*memTables-1)*int64(memTableBytes/4)
	p.mu.sustained.observe(now, float64(memTableBytes), s.compacting)
}

// rotated notes that a new memtable has begun.
func (p *pacer) rotated() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.room, p.mu.written = p.mu.room-p.mu.written, 0
}

// admit returns how long a commit of a namespace has to wait.
func (p *pacer) admit(namespace uint32, bytes int, now time.Time) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	wait := p.reserve(bytes, now)
	own, shared := p.reserveOwn(namespace, bytes, now)
	if p.shared.Store(shared); shared {
		wait = min(wait, own)
	}
	if wait < time.Millisecond { // a later commit pays for it
		return 0
	}
	p.mu.delayed += wait
	return wait
}

// charge counts bytes that are written without waiting. Later commits pay for them.
func (p *pacer) charge(bytes int, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.reserve(bytes, now)
}

// reserve adds bytes to what was written, and returns how long it is until all earlier ones are paid for.
// REQUIRES: p.mu is held.
func (p *pacer) reserve(bytes int, now time.Time) time.Duration {
	m := &p.mu
	m.written, m.total = m.written+int64(bytes), m.total+uint64(bytes)
	headroom := float64(max(m.room-m.written, 0))
	rate := m.sustained.admit(now, float64(bytes), headroom, m.behind)
	if m.behind {
		rate = min(rate, headroom/paceHorizon.Seconds())
	}
	rate = max(rate, minPaceRate)
	m.rate = rate
	return advance(&m.next, now, bytes, rate)
}

// reserveOwn is reserve for the clock of a namespace. shared is false if no other one has written of late.
// REQUIRES: p.mu is held.
func (p *pacer) reserveOwn(namespace uint32, bytes int, now time.Time) (wait time.Duration, shared bool) {
	m := &p.mu
	if m.own == nil {
		m.own = map[uint32]time.Time{}
	}
	if now.Sub(m.pruned) >= time.Second {
		m.pruned = now
		maps.DeleteFunc(m.own, func(_ uint32, next time.Time) bool { return now.Sub(next) >= time.Second })
	}
	next, known := m.own[namespace]
	writers := len(m.own)
	if !known {
		writers++
	}
	wait = advance(&next, now, bytes, m.rate/float64(writers))
	m.own[namespace] = next
	return wait - min(wait, ownBurst), writers > 1
}

// advance moves a clock by the time that some bytes take at a rate, and returns how far it was ahead.
func advance(next *time.Time, now time.Time, bytes int, rate float64) time.Duration {
	wait := min(max(next.Sub(now), 0), maxPaceDelay)
	// A small commit, which may not wait at all, must not cancel the debt of a large one.
	if paid := now.Add(wait + time.Duration(float64(bytes)/rate*float64(time.Second))); paid.After(*next) {
		*next = paid
	}
	return wait
}

// demand returns the size of all writes.
func (p *pacer) demand() (bytes uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.total
}

// Pace returns how long a writer has to wait because compactions are behind: a second at most. It is to be called before Apply, with the
// number of records and the size of their keys and encodings.
func (d *Disk) Pace(namespace uint32, records, bytes int) time.Duration {
	return d.pacer.admit(namespace, bytes+records*memTableOverhead, time.Now())
}

// Paced returns the sum of the delays of Pace.
func (d *Disk) Paced() time.Duration {
	d.pacer.mu.Lock()
	defer d.pacer.mu.Unlock()
	return d.pacer.mu.delayed
}

// watchShape follows the shape and size of the tree until the store is closed. Pebble's events cannot do that: they hold the lock that Metrics needs.
func (d *Disk) watchShape() {
	for awaited := false; ; {
		m := d.db.Metrics()
		tables := m.Total()
		d.adaptColdReads(int(tables.TablesCount)+int(m.BlobFiles.LiveCount), uint64(tables.TablesSize)+m.BlobFiles.LiveSize, d.options.MaxOpenFiles)
		shape := shapeOf(m, d.cfg.MemTableBytes)
		d.pacer.observe(shape, d.cfg.MemTableBytes, time.Now())
		switch _, behind := shape.headroom(); { // writers that are paced wait for flushes and compactions
		case behind && !awaited:
			awaited = true
			d.awaited.add(1)
		case awaited && !behind:
			awaited = false
			d.awaited.add(-1)
		}
		select {
		case <-d.closing.Done():
			return
		case <-d.pacer.changed:
		}
	}
}
