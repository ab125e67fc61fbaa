package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/client"
)

// linkLoad is a load of writes, as fast as the cluster takes them.
type linkLoad struct{ clients, batch, valueBytes int }

func (l linkLoad) String() string {
	if l.batch > 1 {
		return fmt.Sprintf("%d clients, batches of %d times %d bytes", l.clients, l.batch, l.valueBytes)
	}
	return fmt.Sprintf("%d clients, puts of %d bytes", l.clients, l.valueBytes)
}

func (b *regionBench) links(ctx context.Context) error {
	t := table{rows: [][]string{{"load", "records a second", "behind, ms: p50", "p99", "during the cut", "catching up", "ratio to the first"}}}
	defer printTable(&t, "Two linked clusters of three nodes, round trips of 40 ms; %s of load, and as much during a cut", b.duration)
	for _, load := range []linkLoad{{16, 1, 100}, {256, 1, 100}, {256, 1, 1000}, {4, 500, 100}} {
		if err := b.with(ctx, "--link --delay 40ms", func(ctx context.Context) error { return b.link(ctx, load, &t) }); err != nil {
			return err
		}
	}
	return nil
}

// writes returns a job that writes new keys, so that each has to cross the link.
func (b *regionBench) writes(l linkLoad) job {
	value := make([]byte, l.valueBytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(value) // it never fails
	return b.repeat(l.clients, func(ctx context.Context, _ int) (err error) {
		ops := make([]client.Operation, l.batch)
		for i := range ops {
			ops[i] = client.Operation{Key: strconv.AppendUint(nil, rand.Uint64(), 16), Value: value}
		}
		if l.batch == 1 {
			_, err = b.kvasir.client.Put(ctx, ops[0].Key, value)
			return err
		}
		results, err := b.kvasir.client.Batch(ctx, ops)
		for _, r := range results {
			err = cmp.Or(err, r.Err)
		}
		return err
	})
}

func (b *regionBench) link(ctx context.Context, load linkLoad, t *table) (err error) {
	other := &kvasir{port: b.kvasir.port + 200}
	if other.client, err = client.New(ctx, []string{address(other.port)}); err != nil {
		return err
	}
	defer other.client.Close()
	if err := cmp.Or(b.mark(ctx, "begun"), other.await(ctx, "begun"), rest(ctx, 2*time.Second)); err != nil {
		return err
	}
	var linked int64
	var lags []time.Duration
	var failure error
	var loading sync.WaitGroup
	loading.Go(func() { linked, failure = b.writes(load)(ctx) })
	lags, err = b.probe(ctx, other)
	loading.Wait()
	if err := cmp.Or(err, failure, rest(ctx, 7*time.Second), b.kvasir.kvctl(ctx, "cut", "link"), rest(ctx, time.Second)); err != nil {
		return err
	}
	missed, err := b.writes(load)(ctx)
	if err := cmp.Or(err, b.mark(ctx, "last"), rest(ctx, 6*time.Second)); err != nil {
		return err
	}
	took, err := b.catchUp(ctx, other)
	lag, perSecond := percentilesOf(lags), func(n int64, d time.Duration) float64 { return float64(n) * float64(load.batch) / d.Seconds() }
	rate, catching := perSecond(linked, b.duration), perSecond(missed, took)
	t.add(load.String(), number(rate), number(lag.p50), number(lag.p99), number(perSecond(missed, b.duration)), number(catching), fmt.Sprintf("%.1f", catching/rate))
	return err
}

// catchUp heals the cut, and returns how long it takes from the first record that arrives to the last.
func (b *regionBench) catchUp(ctx context.Context, other *kvasir) (time.Duration, error) {
	const metric = "kvasir_link_records_total"
	before, err := other.sum(ctx, replicas, metric)
	err = cmp.Or(err, b.kvasir.kvctl(ctx, "heal"))
	var began time.Time
	for now := before; now == before && err == nil; now, err = other.sum(ctx, replicas, metric) {
		began = time.Now()
		time.Sleep(50 * time.Millisecond)
	}
	err = cmp.Or(err, other.await(ctx, "last"))
	return time.Since(began), err
}

func (b *regionBench) mark(ctx context.Context, key string) error {
	_, err := b.kvasir.client.Put(ctx, []byte(key), nil)
	return err
}

// await returns when a key can be read.
func (k *kvasir) await(ctx context.Context, key string) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	for ; ; time.Sleep(10 * time.Millisecond) {
		if _, err := k.client.Get(ctx, []byte(key)); !errors.Is(err, client.ErrNotFound) {
			return err
		}
	}
}

// probe writes a key now and then, and returns how long after its acknowledgement each could be read in the other cluster.
func (b *regionBench) probe(ctx context.Context, other *kvasir) (lags []time.Duration, err error) {
	const interval = 50 * time.Millisecond
	written := make(chan time.Time, b.duration/interval+1)
	var failure error
	go func() {
		defer close(written)
		for i, began := 0, time.Now(); time.Since(began) < b.duration; i++ {
			if failure = b.mark(ctx, fmt.Sprint("probe", i)); failure != nil {
				return
			}
			written <- time.Now()
			time.Sleep(interval)
		}
	}()
	for at := range written {
		err = cmp.Or(err, other.await(ctx, fmt.Sprint("probe", len(lags))))
		lags = append(lags, time.Since(at))
	}
	return lags, cmp.Or(err, failure)
}
