// Package usage counts what each namespace asks of a node, and meters it against the namespace's rate limit. It keeps state only for
// namespaces that are in use. It delays and refuses nothing itself.
package usage

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Counter is something that is counted for each namespace.
type Counter int

// The counters. The first three count keys, or pages of scans. Limited counts the requests that the rate limit has delayed or refused.
const (
	Gets Counter = iota
	Puts
	Scans
	ReadBytes
	WrittenBytes
	Nanoseconds
	Refused
	Limited
	Slow
	Aborted
	// slowKeys counts the keys of slow requests. It has no series.
	slowKeys
	counters
)

type counts [counters]int64

const (
	// A snapshot is taken every snapshotSeconds. Rates are of the last rateSnapshots, and recent counts of the last minute.
	snapshotSeconds = 2
	rateSnapshots   = 5
	keptSnapshots   = 60 / snapshotSeconds
)

// Account has the counts of a namespace. It is safe for concurrent use.
type Account struct {
	counts [counters]atomic.Int64
	// ReplyBytes are the usual sizes of the replies to gets, puts and scans.
	ReplyBytes [Scans + 1]Mean
	Bucket     Bucket
	Throttle   Throttle
	// history has the oldest snapshot first. It is empty while the counts have not changed for a minute, and idle has them then.
	// Ledger.mu guards both.
	history []snapshot
	idle    counts
}

type snapshot struct {
	counts
	at time.Time
}

// Add raises a counter.
func (a *Account) Add(c Counter, n int64) {
	if n != 0 {
		a.counts[c].Add(n)
	}
}

// Count returns a counter.
func (a *Account) Count(c Counter) int64 { return a.counts[c].Load() }

func (a *Account) read() (now counts) {
	for c := range counters {
		now[c] = a.counts[c].Load()
	}
	return now
}

// Mean is a moving average of about the last eight numbers. Concurrent calls may lose one.
type Mean struct{ value atomic.Int64 }

// Add adds a number.
func (m *Mean) Add(n int) {
	if was := m.value.Load(); (int64(n)-was)/8 != 0 {
		m.value.Store(was + (int64(n)-was)/8)
	}
}

// Get returns the average.
func (m *Mean) Get() int { return int(m.value.Load()) }

// Ledger has the accounts of a node. It is safe for concurrent use.
type Ledger struct {
	topology func() *topology.Topology
	// accounts has an *Account for each identifier.
	accounts sync.Map
	mu       struct {
		sync.Mutex
		last time.Time // of the snapshots
		// named are the namespaces that have series of their own, and unnamed the others, both with what they have added to the series of
		// the others. gone is the same for those that were dropped.
		named, unnamed map[uint32]counts
		gone           counts
	}
}

// New returns a ledger without accounts. Tick must be called.
func New(topologyNow func() *topology.Topology, metrics prometheus.Registerer) *Ledger {
	l := &Ledger{topology: topologyNow}
	l.mu.last, l.mu.named, l.mu.unnamed = time.Now(), map[uint32]counts{}, map[uint32]counts{}
	metrics.MustRegister(collector{l})
	return l
}

// Of returns the account of a namespace.
func (l *Ledger) Of(namespace uint32) *Account {
	a, ok := l.accounts.Load(namespace)
	if !ok {
		a, _ = l.accounts.LoadOrStore(namespace, &Account{})
	}
	return a.(*Account)
}

func (l *Ledger) all(yield func(uint32, *Account) bool) {
	l.accounts.Range(func(id, a any) bool { return yield(id.(uint32), a.(*Account)) })
}

// NoteSlow counts an entry of the slow log.
func (l *Ledger) NoteSlow(e *slowlog.Entry) {
	if e.Aborted {
		l.Of(e.Namespace).Add(Aborted, 1)
	} else {
		l.Of(e.Namespace).Add(Slow, 1)
		l.Of(e.Namespace).Add(slowKeys, int64(max(e.Keys, 1)))
	}
}

// Tick is to be called every second.
func (l *Ledger) Tick() {
	l.mu.Lock()
	defer l.mu.Unlock()
	now, t := time.Now(), l.topology()
	if now.Sub(l.mu.last) < snapshotSeconds*time.Second-time.Second/2 {
		return
	}
	for id, a := range l.all {
		present := a.read()
		switch {
		case t.NamespaceByID(id) == nil:
			l.close(id)
		case len(a.history) == 0 && present == a.idle:
		case len(a.history) == 0:
			a.history = []snapshot{{a.idle, l.mu.last}, {present, now}}
		case a.history[0].counts == present:
			a.history, a.idle = nil, present
		default:
			a.history = append(a.history[max(0, len(a.history)+1-keptSnapshots):], snapshot{present, now})
		}
	}
	l.mu.last = now
}

// Recent returns the use of the namespaces that have had requests in the last minute, without their sizes.
func (l *Ledger) Recent() (recent []*adminv1.NamespaceUse) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, a := range l.all {
		present, history := a.read(), a.history
		if len(history) == 0 && present == a.idle {
			continue
		} else if len(history) == 0 {
			history = []snapshot{{a.idle, l.mu.last}}
		}
		from := history[max(0, len(history)-rateSnapshots)]
		rate := func(c Counter) float64 {
			return float64(present[c]-from.counts[c]) / max(time.Since(from.at).Seconds(), 1)
		}
		count := func(c Counter) uint64 { return uint64(present[c] - history[0].counts[c]) }
		// Only keys are counted, so all requests are taken to have as many as the slow ones. Otherwise slow batches would seem rare.
		requests := (count(Gets) + count(Puts) + count(Scans)) / max(count(slowKeys)/max(count(Slow), 1), 1)
		recent = append(recent, &adminv1.NamespaceUse{
			NamespaceId: id, GetsPerSecond: rate(Gets), PutsPerSecond: rate(Puts), ScansPerSecond: rate(Scans),
			ReadBytesPerSecond: rate(ReadBytes), WrittenBytesPerSecond: rate(WrittenBytes), Busy: rate(Nanoseconds) / 1e9, RefusedPerSecond: rate(Refused),
			Requests: requests, Slow: count(Slow), Aborted: count(Aborted), Limited: count(Limited),
		})
	}
	return recent
}
