package storage

import (
	"context"
	"crypto/sha256"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/sys/background"
)

// MerkleTrees holds the Merkle trees of a store, at most so many leaves in all.
type MerkleTrees struct {
	*engine
	sizes   *LiveSizes
	leaves  atomic.Int64
	clock   atomic.Int64
	read    atomic.Uint64 // bytes read to hash them
	took    atomic.Int64  // nanoseconds spent on that
	mu      sync.RWMutex
	byPlace map[Place]*merkleTree
}

// Leaves returns how many leaves the trees have.
func (ts *MerkleTrees) Leaves() int64 { return ts.leaves.Load() }

// BytesRead returns how many bytes of records have been read for the trees.
func (ts *MerkleTrees) BytesRead() uint64 { return ts.read.Load() }

// TimeSpent returns how long it has taken to read and hash them.
func (ts *MerkleTrees) TimeSpent() time.Duration { return time.Duration(ts.took.Load()) }

// of returns a place's tree, or nil.
func (ts *MerkleTrees) of(p Place) *merkleTree {
	ts.mu.RLock()
	defer ts.mu.RUnlock()
	return ts.byPlace[p]
}

// get returns a place's tree, making it when there is none.
func (ts *MerkleTrees) get(p Place) *merkleTree {
	t := ts.of(p)
	if t == nil {
		ts.mu.Lock()
		if t = ts.byPlace[p]; t == nil {
			t = newMerkleTree(p)
			ts.byPlace[p] = t
			ts.leaves.Add(1)
		}
		ts.mu.Unlock()
	}
	t.used.Store(ts.clock.Add(1))
	return t
}

// touch notes that a key's record may have changed.
func (ts *MerkleTrees) touch(p Place, key []byte) {
	if t := ts.of(p); t != nil {
		k := string(key)
		t.mu.Lock()
		t.mu.leaves[t.find(k)].dirty = true
		if t.mu.reading && len(t.mu.touched) < maxTouched {
			t.mu.touched = append(t.mu.touched, k)
		}
		t.mu.Unlock()
	}
}

// forget drops the trees of some places, their indexes of open heads, and their sizes.
func (ts *MerkleTrees) forget(matches func(Place) bool) {
	ts.forgetHeads(matches)
	ts.sizes.Forget(matches)
	ts.mu.Lock()
	defer ts.mu.Unlock()
	for p, t := range ts.byPlace {
		if matches(p) {
			ts.drop(t)
		}
	}
}

// drop has a tree rebuilt when it is asked for next. Callers that have the old one may continue with
// it: it knows of everything that was written before they asked.
// REQUIRES: ts.mu is held.
func (ts *MerkleTrees) drop(t *merkleTree) {
	delete(ts.byPlace, t.place)
	t.mu.Lock()
	ts.leaves.Add(-int64(len(t.mu.leaves)))
	t.mu.dropped = true
	t.mu.Unlock()
}

// dropEmpty drops a tree without records, so that empty places take no memory.
func (ts *MerkleTrees) dropEmpty(t *merkleTree) {
	if !t.empty() {
		return
	}
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if ts.byPlace[t.place] == t && t.empty() {
		ts.drop(t)
	}
}

// evict drops the least recently used trees, but never keep, until the rest has at most
// Config.TreeLeaves.
func (ts *MerkleTrees) evict(keep *merkleTree) {
	for ts.leaves.Load() > ts.cfg.TreeLeaves {
		ts.mu.Lock()
		var oldest *merkleTree
		for _, t := range ts.byPlace {
			if t != keep && (oldest == nil || t.used.Load() < oldest.used.Load()) {
				oldest = t
			}
		}
		if oldest != nil {
			ts.drop(oldest)
		}
		ts.mu.Unlock()
		if oldest == nil {
			return
		}
	}
}

// Nodes returns the nodes of a level of a place's Merkle tree that hold keys in [start,
// end), at most limit of them; next is where the rest begins, or nil. An empty end
// means no end. Records that the certificate allows to remove are left out. Certificates only rise:
// a greater one that was given before is used instead, and by is the one used. All records counted
// are on disk.
func (ts *MerkleTrees) Nodes(ctx context.Context, p Place, certificate hlc.Timestamp, level int, start, end []byte, limit int) (nodes []MerkleNode, next []byte, by hlc.Timestamp, err error) {
	if level == Root {
		start, end = nil, nil
	}
	t, err := ts.acquire(ctx, p, certificate, start, end)
	if err != nil {
		return nil, nil, 0, err
	}
	defer t.release()
	by = t.mu.certificate
	b := nodeBuilder{level: level, limit: limit}
	for i := t.find(string(start)); i < len(t.mu.leaves); i++ {
		l := &t.mu.leaves[i]
		if len(end) > 0 && l.start >= string(end) {
			break
		}
		if !b.add(l) {
			return b.nodes, []byte(l.start), by, nil
		}
	}
	b.end()
	return b.nodes, nil, by, nil
}

// Dead says what of a place's records may be removed, now or later.
type Dead struct {
	// Records counts tombstones and values that expire, Oldest is when the first of
	// them may be removed; see DeadAt. Removable counts those that the certificate allows to remove
	// and that are still on disk.
	Records, Removable uint64
	Oldest             hlc.Timestamp
}

// Dead returns what of a place's records may be removed, by the certificate given
// or a greater one that was given before.
func (ts *MerkleTrees) Dead(ctx context.Context, p Place, certificate hlc.Timestamp) (d Dead, err error) {
	t, err := ts.acquire(ctx, p, certificate, nil, nil)
	if err != nil {
		return d, err
	}
	defer t.release()
	for i := range t.mu.leaves {
		l := &t.mu.leaves[i]
		d.Records += uint64(l.dead)
		d.Removable += uint64(l.removable)
		if l.dead > 0 && (d.Oldest == 0 || l.oldestDead < d.Oldest) {
			d.Oldest = l.oldestDead
		}
	}
	return d, nil
}

// ranges returns the keys of some leaves of a place, as pairs of start and end; an empty end means no end.
func (ts *MerkleTrees) ranges(ctx context.Context, p Place, certificate hlc.Timestamp, which func(*merkleLeaf) bool) (ranges [][2][]byte, err error) {
	t, err := ts.acquire(ctx, p, certificate, nil, nil)
	if err != nil {
		return nil, err
	}
	defer t.release()
	for i := range t.mu.leaves {
		if which(&t.mu.leaves[i]) {
			ranges = append(ranges, [2][]byte{[]byte(t.mu.leaves[i].start), []byte(t.endOf(i))})
		}
	}
	return ranges, nil
}

// Span is how much a place holds from Start to the start of the next span.
type Span struct {
	Start string
	Use
}

// Spans returns the leaves of a place. All but the first begin at a key, and these keys are a uniform sample.
func (ts *MerkleTrees) Spans(ctx context.Context, p Place) ([]Span, error) {
	t, err := ts.acquire(ctx, p, 0, nil, nil)
	if err != nil {
		return nil, err
	}
	defer t.release()
	spans := make([]Span, len(t.mu.leaves))
	for i := range spans {
		l := &t.mu.leaves[i]
		spans[i] = Span{l.start, Use{Records: uint64(l.records), Bytes: l.bytes}}
	}
	return spans, nil
}

// use returns what a place's tree has counted, if it has counted every leaf at some time.
func (ts *MerkleTrees) use(p Place) (u Use, ok bool) {
	t := ts.of(p)
	if t == nil {
		return Use{}, false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range t.mu.leaves {
		l := &t.mu.leaves[i]
		if l.dirty && l.records == 0 {
			return Use{}, false
		}
		u.Records += uint64(l.records)
		u.Bytes += l.bytes
		u.Keys += uint64(l.keys)
	}
	return u, true
}

// acquire returns a place's tree after reading those leaves again that hold keys in
// [start, end) and were dirty. It counts by the certificate, or by a greater one. The
// caller holds the tree, and must release it.
func (ts *MerkleTrees) acquire(ctx context.Context, p Place, certificate hlc.Timestamp, start, end []byte) (*merkleTree, error) {
	t := ts.get(p)
	select {
	case t.refreshing <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	err := ts.refresh(ctx, t, certificate, string(start), string(end))
	ts.dropEmpty(t)
	ts.evict(t)
	if err != nil {
		t.refreshing.Unlock()
		return nil, err
	}
	t.mu.Lock()
	return t, nil
}

// refresh reads the dirty leaves that hold keys in [start, end), from the first to
// the last, each once.
// REQUIRES: t.refreshing is held.
func (ts *MerkleTrees) refresh(ctx context.Context, t *merkleTree, certificate hlc.Timestamp, start, end string) error {
	t.mu.Lock()
	if certificate > t.mu.certificate {
		t.mu.certificate = certificate
		for i := range t.mu.leaves {
			l := &t.mu.leaves[i]
			l.dirty = l.dirty || l.dead > 0 && l.oldestDead <= certificate
		}
	}
	certificate = t.mu.certificate
	t.mu.Unlock()
	task := ts.cfg.Background.Begin()
	defer task.End()
	for more := true; more; {
		if err := ctx.Err(); err != nil {
			return err
		}
		var err error
		if start, more, err = ts.refreshOne(ctx, &task, t, certificate, start, end); err != nil {
			return err
		}
	}
	return nil
}

// refreshOne reads the first dirty leaf of a range. It returns where to continue.
// REQUIRES: t.refreshing is held.
func (ts *MerkleTrees) refreshOne(ctx context.Context, task *background.Task, t *merkleTree, certificate hlc.Timestamp, start, end string) (next string, more bool, err error) {
	t.mu.Lock()
	i := t.find(start)
	for i < len(t.mu.leaves) && !t.mu.leaves[i].dirty {
		i++
	}
	if i == len(t.mu.leaves) || end != "" && t.mu.leaves[i].start >= end {
		t.mu.Unlock()
		return "", false, nil
	}
	from, to := t.mu.leaves[i].start, t.endOf(i)
	t.mu.reading = true
	t.mu.Unlock()

	fresh, err := ts.hashLeaves(ctx, task, t.place, certificate, from, to)
	t.mu.Lock()
	defer t.mu.Unlock()
	touched := t.mu.touched
	t.mu.reading, t.mu.touched = false, nil
	if err != nil {
		return "", false, err
	}
	next, more = t.replace(i, fresh, touched, &ts.leaves)
	return next, more, nil
}

// hashLeaves reads the records with keys in [from, to) and returns their leaves. The first begins at
// from if that key is there, or is the first of all; otherwise its start is empty.
func (ts *MerkleTrees) hashLeaves(ctx context.Context, task *background.Task, p Place, certificate hlc.Timestamp, from, to string) ([]merkleLeaf, error) {
	h := leafHasher{certificate: certificate, from: from, leaves: []merkleLeaf{{}}, sum: sha256.New()}
	lower, upper := recordRange(p, []byte(from), []byte(to))
	n, began := 0, time.Now()
	err := ts.each(lower, upper, func(key, value []byte) (bool, error) {
		if n++; n%1024 == 0 && ctx.Err() != nil {
			return false, ctx.Err()
		}
		task.Step(len(value))
		return true, h.add(key[placeKeyLen:], value)
	})
	if err != nil {
		return nil, err
	}
	h.end()
	ts.took.Add(int64(time.Since(began)))
	ts.read.Add(h.bytes)
	// What was read may not be on disk yet.
	return h.leaves, ts.waitInflight()
}
