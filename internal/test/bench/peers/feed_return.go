package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"os"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
)

const (
	changesInBatch = 200
	// leastChanges fill a memtable. Nodes count only what is in tables against max_feed_bytes.
	leastChanges = 200_000
	// returnPatience bounds each step of a consumer that comes back.
	returnPatience = 3 * time.Minute
)

// consumer keeps the version and a checksum of each value, so that its memory is mostly that of the client library.
type consumer struct {
	records map[string]copied
	token   []byte
	// told counts changes and listed records, lists the lists.
	told, lists int
}

type copied struct {
	version client.Version
	sum     uint32
	deleted bool
}

// catchUp continues from the token until the watermark has passed a time.
func (c *consumer) catchUp(ctx context.Context, from *client.Client, to time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, returnPatience)
	defer cancel()
	for change, err := range from.Watch(ctx, client.Range{}, client.From(c.token), client.FromStart()) {
		if err != nil {
			return err
		}
		switch change.Kind {
		case client.Listing:
			c.lists++
			clear(c.records)
		case client.Stored, client.Deleted:
			if c.told++; c.records[string(change.Key)].version.Compare(change.Version) <= 0 {
				c.records[string(change.Key)] = copied{change.Version, crc32.ChecksumIEEE(change.Value), change.Kind == client.Deleted}
			}
		case client.Watermark:
			if c.token = change.Token; change.Time.After(to) {
				return nil
			}
		}
	}
	return errors.New("the watch has ended")
}

// equal returns the number of records, or an error if the copy differs from the store.
func (c *consumer) equal(ctx context.Context, store *client.Client) (records int, _ error) {
	for r, err := range store.Scan(ctx, client.Range{}) {
		if err != nil {
			return 0, err
		}
		if got, want := c.records[string(r.Key)], (copied{r.Version, crc32.ChecksumIEEE(r.Value), false}); got != want {
			return 0, fmt.Errorf("the copy has %+v for %s, and the store %+v", got, r.Key, want)
		}
		records++
	}
	present := 0
	for _, r := range c.records {
		if !r.deleted {
			present++
		}
	}
	if present != records {
		return 0, fmt.Errorf("the copy has %d records, and the store %d", present, records)
	}
	return records, nil
}

// change makes n changes of some keys in turn. A tenth of them are deletions.
func change(ctx context.Context, c *client.Client, n, keys int) error {
	var next atomic.Int64
	var wg sync.WaitGroup
	errs := make([]error, 8)
	for i := range errs {
		wg.Go(func() {
			random := rand.NewChaCha8([32]byte{byte(i), byte(n)})
			for errs[i] == nil {
				var ops []client.Operation
				from := int(next.Add(changesInBatch)) - changesInBatch
				for j := from; j < min(from+changesInBatch, n); j++ {
					op := client.Operation{Key: ycsb.Key(int64(j % keys)), Delete: random.Uint64()%10 == 0}
					if !op.Delete {
						op.Value = make([]byte, watchedValueBytes)
						_, _ = random.Read(op.Value) // it never fails
					}
					ops = append(ops, op)
				}
				if len(ops) == 0 {
					return
				}
				ctx, cancel := context.WithTimeout(ctx, deliveryPatience)
				results, err := c.Batch(ctx, ops)
				cancel()
				for _, r := range results {
					err = cmp.Or(err, r.Err)
				}
				errs[i] = err
			}
		})
	}
	wg.Wait()
	return cmp.Or(errs...)
}

// comeBack measures a consumer that has missed many changes: first while the log has all of them, then after it was cut short.
func (b *feedBench) comeBack(ctx context.Context, k *kvasir) error {
	keys, away := b.changes/5, &consumer{records: map[string]copied{}}
	if err := k.command(ctx, "namespace", "set", "default", "--feed", "24h"); err != nil {
		return err
	}
	if err := change(ctx, k.client, keys, keys); err != nil {
		return err
	}
	if err := away.catchUp(ctx, k.client, time.Now()); err != nil {
		return err
	}
	left := time.Now()
	if err := change(ctx, k.client, b.changes, keys); err != nil {
		return err
	}
	end := time.Now()
	if err := rest(ctx, max(7*time.Second, b.away-end.Sub(left))); err != nil { // after 7 s, a watermark can pass the end at once
		return err
	}
	absence := time.Since(left).Round(time.Second)
	t := &table{rows: [][]string{{"the log", "told", "seconds", "largest node before, MiB", "at most", "consumer before, MiB", "at most", "records, equal to the store"}}}
	for lists, name := range []string{"has all changes", "is too short: a list"} {
		if lists > 0 {
			if err := cutLog(ctx, k, away.token, b.changes); err != nil {
				return err
			}
		}
		c := &consumer{records: maps.Clone(away.records), token: away.token}
		debug.FreeOSMemory()
		nodes, own := watchMemory(k.nodes()), watchMemory([]server{{name: "the consumer", pid: os.Getpid()}})
		began := time.Now()
		err := c.catchUp(ctx, k.client, end)
		row := append([]string{name, number(float64(c.told)), fmt.Sprintf("%.1f", time.Since(began).Seconds())}, append(nodes(), own()...)...)
		if err != nil {
			return err
		}
		if (c.lists > 0) != (lists > 0) {
			return fmt.Errorf("the log %s, and the consumer got %d lists", name, c.lists)
		}
		records, err := c.equal(ctx, k.client)
		if err != nil {
			return fmt.Errorf("the log %s: %w", name, err)
		}
		t.rows = append(t.rows, append(row, number(float64(records))))
	}
	printTable(t, "A consumer comes back after %s and %s changes of %s keys, with values of %d bytes; a tenth are deletions",
		absence, number(float64(b.changes)), number(float64(keys)), watchedValueBytes)
	return nil
}

// cutLog limits the logs, and waits until they no longer reach back to a token.
func cutLog(ctx context.Context, k *kvasir, token []byte, limitBytes int) error {
	if err := k.command(ctx, "config", "set", "max_feed_bytes", fmt.Sprint(limitBytes)); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, returnPatience)
	defer cancel()
	for rest(ctx, time.Second) == nil {
		for _, err := range k.client.Watch(ctx, client.Range{}, client.From(token), client.NoList()) {
			if errors.Is(err, client.ErrTokenTooOld) {
				return nil
			}
			break
		}
	}
	return fmt.Errorf("the logs still have all changes %s after max_feed_bytes was set to %d", returnPatience, limitBytes)
}

// watchMemory measures the largest of some processes until stop is called, which returns the first and the greatest figure.
func watchMemory(servers []server) (stop func() []string) {
	largest := func() (most int64) {
		m, _ := memoryOf(servers) // a server that has ended is reported by check
		for _, n := range m.Each {
			most = max(most, n)
		}
		return most
	}
	first := largest()
	most, done := first, make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			select {
			case <-done:
				return
			case <-time.After(20 * time.Millisecond):
				most = max(most, largest())
			}
		}
	})
	return func() []string {
		close(done)
		wg.Wait()
		return []string{mebibytes(float64(first)), mebibytes(float64(max(most, largest())))}
	}
}
