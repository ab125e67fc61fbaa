package redis

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/database"
)

// This file counts keys for INFO. That takes a scan, so a count is used for a while, and the next one is made in the background.

const (
	// A count is used for censusRest times as long as it has taken, and at least for a second.
	censusRest = 50
	// censusWait is how long INFO waits for a count if it has none, or if the last one was quick.
	censusWait = 5 * time.Second
)

// keyCount is that of a database. millis is the sum of the times to live.
type keyCount struct {
	keys, expiring int64
	millis         float64
}

// census counts the keys of a namespace.
type census struct {
	mu     sync.Mutex
	counts *[database.Count]keyCount
	made   time.Time
	took   time.Duration
	// done is closed when the count that is under way ends, and nil if there is none.
	done chan struct{}
}

// countKeys returns the counts of a namespace, or nil if they are not known yet.
func (s *Server) countKeys(ctx context.Context, ns *topology.Namespace) *[database.Count]keyCount {
	known, _ := s.censuses.LoadOrStore(ns.ID, &census{})
	k := known.(*census)
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.done == nil && time.Since(k.made) > max(time.Second, censusRest*k.took) {
		k.done = make(chan struct{})
		s.conns.Go(func() { k.count(s.stopping, s.cfg.Client(), ns) })
	}
	if done := k.done; done != nil && k.took < censusWait/censusRest {
		k.mu.Unlock()
		select {
		case <-done:
		case <-ctx.Done():
		case <-time.After(censusWait):
		}
		if k.mu.Lock(); k.done == done {
			k.took = censusWait // the next one does not wait
		}
	}
	return k.counts
}

func (k *census) count(ctx context.Context, c *client.Client, ns *topology.Namespace) {
	began, counts := time.Now(), &[database.Count]keyCount{}
	db := database.Number(0).Within(ns)
	for rec, err := range c.Scan(ctx, client.Range{KeysOnly: true}, client.Namespace(ns.Name), client.NoSnapshot()) {
		if err != nil {
			counts = nil
			break
		}
		if n, _, ok := db.Split(rec.Key); ok {
			if counts[n].keys++; !rec.ExpiresAt.IsZero() {
				counts[n].expiring++
				counts[n].millis += float64(max(rec.ExpiresAt.UnixMilli()-began.UnixMilli(), 0))
			}
		}
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	close(k.done)
	if k.counts, k.made, k.done = counts, time.Now(), nil; counts != nil {
		k.took = time.Since(began)
	}
}

// keyspace returns the section of INFO: the databases that SELECT gives to this client, and its namespace if that has no number.
func (c *call) keyspace() (fields []any) {
	t := c.cfg.Topology()
	home, _ := c.caller.Home(t)
	if _, numbered := database.Parse(databaseOf(t, c.namespace)); !numbered {
		home = c.namespace
	}
	for n := range database.Number(database.Count) {
		ns, within := t.Namespace(home), n
		if other := t.Namespace(namespaceOf(t, fmt.Sprint(n))); other != nil && n > 0 {
			ns, within = other, 0
		}
		if ns == nil || c.db() == nil || !c.caller.Uses(t, ns.Name) {
			continue
		}
		if counts := c.countKeys(c.ctx, ns); counts != nil && counts[within].keys > 0 {
			k := counts[within]
			fields = append(fields, fmt.Sprint("db", n), fmt.Sprintf("keys=%d,expires=%d,avg_ttl=%.0f", k.keys, k.expiring, k.millis/float64(max(k.expiring, 1))))
		}
	}
	return fields
}
