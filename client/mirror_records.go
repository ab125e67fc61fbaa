package client

import (
	"bytes"
	"container/heap"
	"maps"
	"strings"
	"time"
)

// mirrorRecords is what a list and the changes after it add up to.
type mirrorRecords struct {
	present map[string]*mirrorRecord
	// deleted has the keys whose values were deleted or have expired, until the watermark has passed that change. A watch sends
	// changes above its watermark again, and an older put would bring the value back.
	deleted map[string]mirrorDeletion
	// expiring has those of present that have an expiry.
	expiring expiryHeap
}

// mirrorRecord is never changed, except for index, so readers use it without a lock.
type mirrorRecord struct {
	key       string
	value     []byte
	kind      string // Record.Type
	version   Version
	expiresAt time.Time
	timestamp uint64
	index     int // in mirrorRecords.expiring
}

type mirrorDeletion struct {
	version   Version
	timestamp uint64
}

func newMirrorRecords() *mirrorRecords {
	return &mirrorRecords{present: map[string]*mirrorRecord{}, deleted: map[string]mirrorDeletion{}}
}

func (r *mirrorRecord) record() Record {
	return Record{Key: []byte(r.key), Value: r.value, Version: r.version, ExpiresAt: r.expiresAt, Type: r.kind}
}

func (r *mirrorRecord) expired(now time.Time) bool {
	return !r.expiresAt.IsZero() && !now.Before(r.expiresAt)
}

// same reports whether two records of a key, which may be nil, look the same to a reader.
func (r *mirrorRecord) same(o *mirrorRecord) bool {
	if r == nil || o == nil {
		return r == o
	}
	return r.version == o.version && r.expiresAt.Equal(o.expiresAt) && bytes.Equal(r.value, o.value)
}

func compareMirrorRecords(a, b *mirrorRecord) int { return strings.Compare(a.key, b.key) }

// apply applies a put or a deletion, and reports whether readers see a difference. It does not skip a change with the version
// that the key has: in a conditional namespace a value keeps its version when it gets another expiry.
func (m *mirrorRecords) apply(c Change) (changed bool) {
	key := string(c.Key)
	former := m.present[key]
	if c.Kind != Stored && c.Kind != Deleted || former != nil && former.version.Compare(c.Version) > 0 || m.deleted[key].version.Compare(c.Version) > 0 {
		return false
	}
	if former != nil && !former.expiresAt.IsZero() {
		heap.Remove(&m.expiring, former.index)
	}
	if c.Kind == Deleted {
		delete(m.present, key)
		m.deleted[key] = mirrorDeletion{c.Version, c.Timestamp}
		return former != nil
	}
	r := &mirrorRecord{key: key, value: c.Value, kind: c.Type, version: c.Version, expiresAt: c.ExpiresAt, timestamp: c.Timestamp}
	delete(m.deleted, key)
	if m.present[key] = r; !r.expiresAt.IsZero() {
		heap.Push(&m.expiring, r)
	}
	return !r.same(former)
}

func (m *mirrorRecords) forgetDeletions(watermark uint64) {
	maps.DeleteFunc(m.deleted, func(_ string, d mirrorDeletion) bool { return d.timestamp <= watermark })
}

// expire removes the records that have expired, and reports their keys.
func (m *mirrorRecords) expire(now time.Time, notify func(key string)) {
	for len(m.expiring) > 0 && m.expiring[0].expired(now) {
		r := heap.Pop(&m.expiring).(*mirrorRecord)
		delete(m.present, r.key)
		m.deleted[r.key] = mirrorDeletion{r.version, r.timestamp}
		notify(r.key)
	}
}

// differences reports the keys whose records differ from former ones.
func (m *mirrorRecords) differences(former *mirrorRecords, notify func(key string)) {
	for key, r := range m.present {
		if !r.same(former.present[key]) {
			notify(key)
		}
	}
	for key := range former.present {
		if m.present[key] == nil {
			notify(key)
		}
	}
}

// expiryHeap is a heap.Interface whose first record expires first.
type expiryHeap []*mirrorRecord

func (h expiryHeap) Len() int           { return len(h) }
func (h expiryHeap) Less(i, j int) bool { return h[i].expiresAt.Before(h[j].expiresAt) }

func (h expiryHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index, h[j].index = i, j
}

func (h *expiryHeap) Push(x any) {
	r := x.(*mirrorRecord)
	r.index, *h = len(*h), append(*h, r)
}

func (h *expiryHeap) Pop() any {
	last := len(*h) - 1
	r := (*h)[last]
	(*h)[last], *h = nil, (*h)[:last]
	return r
}

// due counts the records that have expired, from number i of the heap down.
func (h expiryHeap) due(now time.Time, i int) int {
	if i >= len(h) || !h[i].expired(now) {
		return 0
	}
	return 1 + h.due(now, 2*i+1) + h.due(now, 2*i+2)
}
