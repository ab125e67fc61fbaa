package redis

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// This file counts keys for INFO. A namespace that is one partition or has shards knows their number. Any other needs a scan, so its count is used for a while, and the next one is made in the background.

const (
	// A count is used for censusRest times as long as it has taken, and at least for a second.
	censusRest = 50
	// censusWait is how long INFO waits for a count if it has none, or if the last one was quick.
	censusWait = 5 * time.Second
)

// scannedCounts are the counts of a namespace by its last scan.
type scannedCounts struct {
	mu     sync.Mutex
	counts *engine.KeyCounts
	made   time.Time
	took   time.Duration
	// done is closed when the count that is under way ends, and nil if there is none.
	done chan struct{}
}

// roundWait is how long INFO waits for the round that counts. It has to answer while a large command runs, or replicas are missing.
const roundWait = time.Second

// countKeys returns the counts of a namespace, or nil if they are not known at the moment.
func (s *Server) countKeys(ctx context.Context, t *topology.Topology, ns *topology.Namespace) *engine.KeyCounts {
	if !hasKeyspace(t, ns) {
		return s.countByScan(ctx, ns)
	}
	counts, err := s.censusOf(ctx, ns, allShards(ns))
	if err == engine.ErrDeclined {
		return s.countByScan(ctx, ns)
	}
	return counts
}

func allShards(ns *topology.Namespace) (shards []int) {
	for shard := range ns.Partition.Heads() {
		shards = append(shards, shard)
	}
	return shards
}

// countShards returns the sum of the counts of some shards, or nil if they are not known at the moment. It locks nothing, so the counts are
// not those of one point in time. Shard 0 is also the only partition of a namespace without shards.
// REQUIRES: hasKeyspace.
func (s *Server) countShards(ctx context.Context, ns *topology.Namespace, shards []int) *engine.KeyCounts {
	counts, _ := s.censusOf(ctx, ns, shards)
	return counts
}

// censusOf is countShards with the reason of a failure.
func (s *Server) censusOf(ctx context.Context, ns *topology.Namespace, shards []int) (*engine.KeyCounts, error) {
	short, cancel := context.WithTimeout(ctx, roundWait)
	defer cancel()
	results := make([]engine.Result, len(shards))
	var rounds errgroup.Group
	rounds.SetLimit(keysAtOnce)
	for i, shard := range shards {
		rounds.Go(func() (err error) {
			results[i], _, err = runInRound(short, &s.cfg, ns, &engine.Program{Counts: true}, keysForShard(ns, shard), false)
			return err
		})
	}
	if err := rounds.Wait(); err != nil {
		return nil, err
	}
	sum := &engine.KeyCounts{}
	for _, r := range results {
		for n, tally := range r.KeyCounts() {
			sum[n].Add(1, tally)
		}
	}
	return sum, nil
}

// keysForShard returns the keys with which Config.Run runs a program without commands in one shard.
func keysForShard(ns *topology.Namespace, shard int) [][]byte {
	if !ns.IsSharded() {
		return nil
	}
	return ns.Partition.Heads()[shard : shard+1]
}

// sampleShards serves RANDOMKEY in a sharded namespace without locking it: any key of any shard will do. It reports false for other commands,
// and if it has found no key.
func (c *call) sampleShards(ns *topology.Namespace, p *engine.Program, f engine.Footprint) (r engine.Result, ok bool) {
	if c.def.Name != "randomkey" || !ns.IsSharded() || ns.HasStandbyView() {
		return r, false
	}
	done, err := c.allowed(func() *kvv1.SessionCall { return c.request(p, f) })
	if err != nil {
		return r, false
	}
	defer done(nil)
	return c.sampleAmong(ns, allShards(ns))
}

// sampleAmong returns the reply to RANDOMKEY of one of some shards, or false if none has found a key.
func (c *call) sampleAmong(ns *topology.Namespace, shards []int) (_ engine.Result, ok bool) {
	sample := &engine.Program{Samples: true, RESP3: c.resp3, Database: c.database}
	for _, i := range rand.Perm(len(shards)) {
		r, _, err := runInRound(c.ctx, &c.cfg, ns, sample, keysForShard(ns, shards[i]), false)
		if err == nil && len(r.Reply) > 0 {
			return r, true
		}
	}
	return engine.Result{}, false
}

// countByScan returns the counts of a recent scan, or nil.
func (s *Server) countByScan(ctx context.Context, ns *topology.Namespace) *engine.KeyCounts {
	known, _ := s.censuses.LoadOrStore(ns.ID, &scannedCounts{})
	k := known.(*scannedCounts)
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

func (k *scannedCounts) count(ctx context.Context, c *client.Client, ns *topology.Namespace) {
	began, counts := time.Now(), &engine.KeyCounts{}
	db := database.Number(0).Within(ns)
	for rec, err := range c.Scan(ctx, client.Range{KeysOnly: true}, client.Namespace(ns.Name), client.NoSnapshot()) {
		if err != nil {
			counts = nil
			break
		}
		if n, _, ok := db.Split(rec.Key); ok {
			counts[n].Keys++
			if !rec.ExpiresAt.IsZero() {
				counts[n].Expiring++
				counts[n].ExpirySum += rec.ExpiresAt.Round(time.Second).Unix()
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
	counted := map[uint32]*engine.KeyCounts{}
	for _, n := range database.All() {
		ns, within := t.Namespace(home), n
		if other := t.Namespace(namespaceOf(t, fmt.Sprint(n))); other != nil && n > 0 {
			ns, within = other, 0
		}
		if ns == nil || c.db() == nil || !c.caller.Uses(t, ns.Name) {
			continue
		}
		if _, known := counted[ns.ID]; !known {
			counted[ns.ID] = c.countKeys(c.ctx, t, ns)
		}
		if counts := counted[ns.ID]; counts != nil && counts[within].Keys > 0 {
			k := counts[within]
			meanExpiry := 1000 * float64(k.ExpirySum) / float64(max(k.Expiring, 1))
			meanTTL := max(meanExpiry-float64(time.Now().UnixMilli()), 0)
			fields = append(fields, fmt.Sprint("db", n), fmt.Sprintf("keys=%d,expires=%d,avg_ttl=%.0f", k.Keys, k.Expiring, meanTTL))
		}
	}
	return fields
}
