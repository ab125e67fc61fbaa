package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

const (
	// bulkPart is in the keys that the flusher writes between its flushes. There are at most maxBulkKeys, which is more than a flush
	// deletes one by one.
	bulkPart    = "/bulk"
	maxBulkKeys = 400
	// briefPart is in the keys of the counter, which expire one after the other.
	briefPart = "/brief"
)

// startFlusher starts a client that fills the namespace and flushes it, while the scribes write.
func (t *tenant) startFlusher(rng *rand.Rand) {
	p := &respProtocol{t: t, namespace: t.name, rng: rng}
	fills, isFilled := 0, false
	keyOf := func(i int) string { return fmt.Sprintf("{g%d}%s%d", i%5, bulkPart, i) }
	t.startClient("flusher", rng, nil, thinkTime{5 * time.Second, time.Second, topology.Announced}, func(at *site) bool {
		if isFilled = !isFilled; isFilled {
			fills++
			t.fill(at, oneOf(rng, 3, maxBulkKeys, maxBulkKeys), keyOf, func() string { return fmt.Sprint("fill", fills) })
			return true
		}
		defer t.r.timeline.begin(Flushes)()
		ok := t.write(at, byRESP, allKeys, "", func() result { return p.flush(at, oneOf(rng, "flushdb", "flushall")) })
		if ok {
			t.r.did("flush of " + namespaceKind(t.namespace()))
		}
		return ok && t.read(at, p, keyOf(rng.IntN(3)))
	}, p.close)
}

// flush sends FLUSHDB or FLUSHALL. A flush by scan may have deleted some keys before any error.
func (p *respProtocol) flush(at *site, command string) result {
	before := p.t.namespace()
	mayChangeKind := isConverted(at.topology(), p.t.name)
	_, r := p.do(at, []string{command})
	r.byScan = !before.IsKeyspace() || mayChangeKind || p.t.namespace().ID != before.ID
	if r.outcome == Failed {
		r.outcome, r.fenced = Unknown, true
	}
	return r
}

// startCounter starts a client that compares DBSIZE, RANDOMKEY and SCAN with the keys.
func (t *tenant) startCounter(rng *rand.Rand) {
	p := &respProtocol{t: t, namespace: t.name, rng: rng}
	t.startClient("counter", rng, nil, thinkTime{time.Second, time.Second, topology.Closing}, func(at *site) bool {
		if !t.namespace().IsKeyspace() {
			return true
		}
		if rng.IntN(8) == 0 {
			return t.auditScan(at, p, rng)
		}
		expiry := time.Now().Add(3 * time.Second).Truncate(time.Second)
		if !t.ledger.evicts { // the size of a cache is compared at rest
			p.do(at, []string{"set", fmt.Sprint("{g0}", briefPart, expiry.Unix()), "v", "pxat", fmt.Sprint(expiry.UnixMilli() + 1)})
		}
		return t.auditCount(at, p)
	}, p.close)
}

// auditCount counts, picks and lists the keys in one transaction.
func (t *tenant) auditCount(at *site, p *respProtocol) bool {
	reply, r := p.do(at, []string{"multi"}, []string{"dbsize"}, []string{"randomkey"}, []string{"keys", "*"}, []string{"exec"})
	if r.outcome != OK {
		return false
	}
	replies := dump.Parse([]byte(reply)).([]any)
	size, picked, keys := int(replies[0].(int64)), replies[1], replies[2].([]any)
	// At most one brief key has expired within the last tick.
	mayCountOneMore := !t.ledger.evicts
	if size != len(keys) && (size != len(keys)+1 || !mayCountOneMore) {
		t.r.history.violate(invariant.Serializable, "in %s of %s, DBSIZE is %d, and KEYS finds %d", t.name, at.name, size, len(keys))
	}
	if (picked == nil) != (len(keys) == 0) || (picked != nil && !slices.Contains(keys, picked)) {
		t.r.history.violate(invariant.Serializable, "in %s of %s, RANDOMKEY is %v, which is not among the %d keys", t.name, at.name, picked, len(keys))
	}
	t.r.did("count of keys")
	return true
}

// auditScan scans with a new connection for each step. It must find each key that has had a value all the time, and none that has had none.
func (t *tenant) auditScan(at *site, p *respProtocol, rng *rand.Rand) bool {
	began, metPrimary, found := time.Now(), t.beginRead(), map[string]bool{}
	for cursor := "00"; cursor != "0"; {
		p.close()
		reply, r := p.do(at, []string{"scan", cursor, "count", fmt.Sprint(100 + rng.IntN(200))})
		if r.outcome != OK {
			return false
		}
		step := dump.Parse([]byte(reply)).([]any)
		cursor = step[0].(string)
		for _, key := range step[1].([]any) {
			found[key.(string)] = true
		}
	}
	if !metPrimary() {
		return true
	}
	for _, key := range t.keysWrittenAt(at) {
		possible := t.ledger.possible(key, since(began))
		if mayHaveValue := strings.Join(possible, "") != ""; (found[key] && !mayHaveValue) || (!found[key] && !slices.Contains(possible, "")) {
			t.r.history.violate(invariant.StrongReads, "in %s of %s, SCAN finds %s: %t, but it can only be one of %.40q", t.name, at.name, key, found[key], possible)
		}
	}
	return true
}
