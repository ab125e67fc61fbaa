// Package pace decides how much of a node its background jobs take while it has clients. A job says how long it has worked, and is told how
// long to rest. The package has no goroutine, and does not enforce the rates that people set. See DESIGN.md.
package pace

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// Job is a kind of background work.
type Job int

// The jobs. The comments of the table say what they are.
const (
	Repair Job = iota
	SearchGarbage
	CollectGarbage
	Move
	CopyPage
	CopyChanges
	MeasurePartitions
	MeasureExpiry
	MeasureExpiryNearLimit
	SweepPages
	Census
	Rewrite
	jobCount
)

// row is the share of a job.
type row struct {
	// restFactor is how many times as long as it has worked the job rests when it runs alone.
	restFactor float64
	// maxRest bounds one rest, unless it is 0.
	maxRest time.Duration
	// polls is set for a job that repeats for ever and has no end to reach. It also rests on a node without clients.
	polls bool
}

func (r row) share() float64 { return 1 / (1 + r.restFactor) }

var table = [jobCount]row{
	// A routine pass of anti-entropy. Under writes to random keys it reads most of the store again, mostly to find nothing. It is urgent if
	// somebody has asked for it, or a replica is known to have missed writes.
	Repair: {restFactor: 100, maxRest: time.Minute},
	// Garbage collection that has found nothing, and that which frees space and so has to keep up with clients. Both are urgent on a disk
	// that is nearly full.
	SearchGarbage:  {restFactor: 100, maxRest: time.Minute},
	CollectGarbage: {restFactor: 10, maxRest: time.Minute},
	// The filling of a large vnode. It is urgent if the vnode has lost a replica.
	Move: {restFactor: 1, maxRest: 5 * time.Second},
	// The scan of a conversion or a standby. What it writes is compacted later, which takes longer still. It is urgent once it mostly meets
	// records that were written after it began.
	CopyPage: {restFactor: 11, maxRest: 2 * time.Second},
	// The changes that a copier applies between the pages of its scan. They are urgent when the copier falls behind.
	CopyChanges: {restFactor: 3, maxRest: 200 * time.Millisecond},
	// The compactions that replace the tables which are plain, or encrypted with an old key.
	Rewrite: {restFactor: 4, maxRest: time.Minute},
	// The search for large partitions.
	MeasurePartitions: {restFactor: 49, polls: true},
	// Measuring what has expired in a namespace with a size limit.
	MeasureExpiry:          {restFactor: 49, polls: true},
	MeasureExpiryNearLimit: {restFactor: 9, polls: true},
	// The part of a search for the pages of deleted collections that has found none. The rest of it is urgent.
	SweepPages: {restFactor: 19, polls: true},
	// Counting the keys of a partition, above all after a start. Until a majority of its replicas has done so, DBSIZE is a scan.
	Census: {restFactor: 2, maxRest: time.Second},
}

const (
	// A node has clients for busyFor after these have asked for busyKeys within one window. Workers that poll an empty queue ask for fewer.
	window   = 100 * time.Millisecond
	busyKeys = 5
	busyFor  = time.Second
)

// Pacer paces the jobs of one node. The zero value is ready to use. It is safe for concurrent use.
type Pacer struct {
	// keys counts those that clients have asked this node for since windowBegan.
	keys, windowBegan atomic.Int64
	// ownUntil is until when this node has clients, and peersUntil until when it works for the clients of other nodes. All times are
	// in nanoseconds since 1970.
	ownUntil, peersUntil atomic.Int64
	mu                   struct {
		sync.Mutex
		// activeUntil has the time by which each job will have reported again, if it is still running.
		activeUntil [jobCount]time.Time
	}
}

// NoteClient counts a request of a client. The requests that jobs make must not be noted.
func (p *Pacer) NoteClient(now time.Time, keys int) {
	at := now.UnixNano()
	if p.ownUntil.Load() > at+int64(busyFor-window) { // under load, this one read is all
		return
	}
	if at-p.windowBegan.Load() > int64(window) {
		p.windowBegan.Store(at)
		p.keys.Store(0)
	}
	if p.keys.Add(int64(keys)) >= busyKeys {
		p.ownUntil.Store(at + int64(busyFor))
	}
}

// NotePeer notes a call from a node whose HasOwnClients was true.
func (p *Pacer) NotePeer(now time.Time) {
	if until := now.Add(busyFor).UnixNano(); p.peersUntil.Load() < until-int64(window) {
		p.peersUntil.Store(until)
	}
}

// HasOwnClients reports whether clients use this node as their coordinator. A node passes only this on to its peers. If it passed on
// HasClients, two nodes would keep each other busy.
func (p *Pacer) HasOwnClients() bool { return time.Now().UnixNano() < p.ownUntil.Load() }

// HasClients reports whether the node works for clients, as their coordinator or as a replica.
func (p *Pacer) HasClients() bool {
	return time.Now().UnixNano() < max(p.ownUntil.Load(), p.peersUntil.Load())
}

// Rest returns how long a job has to rest after it has worked. Urgent work does not ask.
//
// Jobs that run together share the budget of the one with the greatest share, in proportion to their own shares. So a second job makes
// each of them slower, and not the clients.
func (p *Pacer) Rest(job Job, worked time.Duration) time.Duration {
	own := table[job]
	if worked <= 0 || (!own.polls && !p.HasClients()) {
		return 0
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	sum, greatest := own.share(), own.share()
	for other, r := range table {
		if Job(other) != job && now.Before(p.mu.activeUntil[other]) {
			sum += r.share()
			greatest = max(greatest, r.share())
		}
	}
	rest := time.Duration(float64(worked) * ((1+own.restFactor)*(sum/greatest) - 1))
	if own.maxRest > 0 {
		rest = min(rest, own.maxRest)
	}
	p.mu.activeUntil[job] = now.Add(rest + 2*worked)
	return rest
}

// Yield rests as Rest says. It returns early when ctx ends, when the clients leave, or when the job becomes urgent. urgent may be nil.
func (p *Pacer) Yield(ctx context.Context, job Job, worked time.Duration, urgent func() bool) {
	if urgent != nil && urgent() {
		return
	}
	rest := p.Rest(job, worked)
	if table[job].polls {
		chans.Await(ctx, time.After(rest))
		return
	}
	for ; rest > 0; rest -= window {
		if !chans.Await(ctx, time.After(min(rest, window))) || !p.HasClients() || (urgent != nil && urgent()) {
			return
		}
	}
}

// usualNamespaces is how many namespaces a job may visit in each pass without slowing down.
const usualNamespaces = 1000

// Interval returns the time between two passes of a job that visits all namespaces, idle or not. Beyond a thousand of them it grows in
// proportion, so that the cost of the job does not.
func Interval(usual time.Duration, namespaces int) time.Duration {
	return usual * time.Duration(max(namespaces, usualNamespaces)) / usualNamespaces
}
