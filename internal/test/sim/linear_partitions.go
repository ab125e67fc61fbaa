package sim

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// partitioned reports whether the conditional namespace of a run has a partition rule. Its keys have their tags in all runs.
func (c RunConfig) partitioned() bool { return c.Seed%2 == 1 || c.Has(Shards) }

// linearRule returns that rule.
// REQUIRES: c.partitioned().
func (c RunConfig) linearRule() string {
	if c.Has(Shards) {
		return oneOf(streamOf(c.Seed, "number of shards"), shardedRules...)
	}
	return "tag"
}

// partitionRule returns the rule of an ordinary namespace, or nil. In a fifth of the runs, the scans of one stay within partitions.
func (c RunConfig) partitionRule(s Space) *string {
	if c.Seed%5 != 4 || s.Name != "unhinted" || c.reports() {
		return nil
	}
	return new("prefix:/:1")
}

var tagRule, _ = partition.Parse("tag")

// groupAt returns the name of the group of a time. Every other group is split: its last key is in another partition. In a run with shards,
// the keys of most groups have no tag.
func (c RunConfig) groupAt(t time.Time) string {
	n := t.Unix() / int64(groupLasts.Seconds())
	if c.Has(Shards) && n%3 > 0 {
		return fmt.Sprintf("spread%d.", n)
	}
	return fmt.Sprintf("%s{%d}", [...]string{"group", "split"}[n%2], n)
}

func groupKey(group string, i int) string {
	if i == groupKeys-1 && strings.HasPrefix(group, "split") {
		group = "{b}" + group
	}
	return fmt.Sprint(group, i)
}

var errSeveralPages = errors.New("the scan has several pages, so it is not one moment")

// scanPage returns the records of a scan that has one page, by their keys.
func (l *linear) scanPage(ctx context.Context, c kvv1.KVServiceClient, prefix string, reverse bool) (map[string]*kvv1.ScanRecord, error) {
	page, err := c.Scan(ctx, &kvv1.ScanRequest{Namespace: linearSpace, Prefix: []byte(prefix), Reverse: reverse})
	if len(page.GetResumeToken()) > 0 {
		return nil, errSeveralPages
	}
	records := map[string]*kvv1.ScanRecord{}
	for _, r := range page.GetRecords() {
		records[string(r.GetKey())] = r
	}
	return records, err
}

func (l *linear) answerOf(key string, r *kvv1.ScanRecord) linearAnswer {
	a := linearAnswer{verdict: "done", found: r != nil, value: string(r.GetValue())}
	l.told(key, a, r.GetVersion())
	return a
}

// getByScan reads a key by a scan over all partitions.
func (l *linear) getByScan(ctx context.Context, c kvv1.KVServiceClient, key string) (linearAnswer, error) {
	records, err := l.scanPage(ctx, c, strings.TrimSuffix(key, "}"), false)
	return l.answerOf(key, records[key]), err
}

// scanGroup reads keys of a group by a scan of their partition.
func (l *linear) scanGroup(ctx context.Context, c kvv1.KVServiceClient, group string, keys []int) (groupAnswer, error) {
	first := groupKey(group, keys[0])
	records, err := l.scanPage(ctx, c, first[:len(first)-1], len(keys)%2 == 0)
	a := groupAnswer{verdict: "done"}
	for _, i := range keys {
		a.keys[i] = l.answerOf(groupKey(group, i), records[groupKey(group, i)])
	}
	return a, err
}

// In bursts, clients use one partition without pauses, and with values that fill its head. So reads meet rounds and flushes. A write adds
// 1 to a total and to one of several counters, whose sum must be the total. No client may see the total fall.
const (
	burstClients  = 5
	burstCounters = 6
	burstEvery    = 3 * time.Second
	burstRequests = 6
)

func (l *linear) burst(rng *rand.Rand, client int) {
	nodes := l.r.linearNodes()
	for !l.stop.Load() {
		time.Sleep(time.Until(time.Now().Truncate(burstEvery).Add(burstEvery)))
		for range burstRequests {
			ctx, cancel := context.WithTimeout(context.Background(), opTimeout)
			c, least := kvv1.NewKVServiceClient(l.r.conns[nodes[rng.IntN(len(nodes))]]), l.counted.Load()
			request := l.readTotal
			if client%2 == 1 {
				request, least = l.addToTotal, least+1
			}
			total, err := request(ctx, rng, c)
			if cancel(); err != nil {
				break
			}
			if l.count("burst"); total < least {
				l.r.history.violate(invariant.Serializable, "the total of the bursts is %d, and must be at least %d", total, least)
			}
			for known := l.counted.Load(); known < total && !l.counted.CompareAndSwap(known, total); {
				known = l.counted.Load()
			}
		}
	}
}

func (l *linear) addToTotal(ctx context.Context, rng *rand.Rand, c kvv1.KVServiceClient) (int64, error) {
	r, err := c.Commit(ctx, &kvv1.CommitRequest{Namespace: linearSpace, Operations: []*kvv1.BatchOperation{
		{Key: []byte("{burst}total"), Increment: new(int64(1))},
		{Key: fmt.Append(nil, "{burst}", rng.IntN(burstCounters)), Increment: new(int64(1))},
		{Key: []byte("filler{burst}"), Value: make([]byte, rng.IntN(2)*8<<10)},
	}})
	if err != nil {
		return 0, err
	}
	return r.GetNumbers()[0], nil
}

func (l *linear) readTotal(ctx context.Context, rng *rand.Rand, c kvv1.KVServiceClient) (int64, error) {
	records, err := l.scanPage(ctx, c, "{burst}", rng.IntN(2) == 0)
	total, sum := amount(client.Value{Value: records["{burst}total"].GetValue()}), int64(0)
	for i := range burstCounters {
		sum += amount(client.Value{Value: records[fmt.Sprint("{burst}", i)].GetValue()})
	}
	if sum != total {
		l.r.history.violate(invariant.Serializable, "a page has counters with the sum %d, and the total %d", sum, total)
	}
	return total, err
}

// The shelf is a partition of several pages. Its even keys stay once they are written, and its odd keys come and go.
const shelfKeys = 30

func shelfKey(i int) []byte { return fmt.Appendf(nil, "{shelf}%02d", i) }

// useShelf changes the shelf by batches, and scans it in both directions.
func (l *linear) useShelf(rng *rand.Rand) {
	c := l.r.w.Client(client.WithTimeout(opTimeout), client.WithNamespace(linearSpace))
	defer c.Close()
	stays := map[string]bool{}
	for ctx := context.Background(); !l.stop.Load(); pause(rng, 3) {
		var ops []client.Operation
		for _, i := range rng.Perm(shelfKeys)[:6] {
			ops = append(ops, client.Operation{Key: shelfKey(i), Delete: i%2 == 1 && rng.IntN(2) == 0})
		}
		results, _ := c.Batch(ctx, ops)
		for i, r := range results {
			if key := ops[i].Key; r.Err == nil && key[len(key)-1]%2 == 0 {
				stays[string(key)] = true
			}
		}
		keys, err := scanShelf(ctx, c, rng.IntN(2) == 0)
		if err != nil {
			continue
		}
		others := slices.DeleteFunc(slices.Compact(slices.Clone(keys)), func(key string) bool { return stays[key] })
		if l.count("scan of several pages"); !slices.IsSorted(keys) || len(keys) != len(others)+len(stays) {
			l.r.history.violate(invariant.Serializable, "a scan has the keys %q, and must have each of %q once", keys, slices.Sorted(maps.Keys(stays)))
		}
	}
}

// scanShelf returns the keys in the order in which a forward scan should find them.
func scanShelf(ctx context.Context, c *client.Client, reverse bool) (keys []string, _ error) {
	var options []client.CallOption
	if reverse {
		options = append(options, client.Reverse())
	}
	for rec, err := range c.Scan(ctx, client.Range{Prefix: []byte("{shelf}")}, options...) {
		if err != nil {
			return nil, err
		}
		keys = append(keys, string(rec.Key))
	}
	if reverse {
		slices.Reverse(keys)
	}
	return keys, nil
}
