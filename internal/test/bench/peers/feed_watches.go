package main

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
)

const (
	watchedPrefix     = "watched/"
	watchedValueBytes = 100
	// deliveryPatience is how long after the last put all changes have to be there.
	deliveryPatience = 30 * time.Second
)

// watchable is a system that tells of changes.
type watchable interface {
	system
	// watch calls begun once it will see all later puts of watchedPrefix, and then notify with the value of each, until ctx ends.
	watch(ctx context.Context, begun func(), notify func(value []byte)) error
}

func (k *kvasir) watch(ctx context.Context, begun func(), notify func([]byte)) error {
	for change, err := range k.client.Watch(ctx, client.Range{Prefix: []byte(watchedPrefix)}) {
		switch {
		case err != nil:
			return err
		case change.Kind == client.Watermark:
			begun()
		case change.Kind == client.Stored:
			notify(change.Value)
		}
	}
	return nil
}

func (e *etcd) watch(ctx context.Context, begun func(), notify func([]byte)) error {
	for resp := range e.client.Watch(ctx, watchedPrefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify()) {
		if err := resp.Err(); err != nil {
			return err
		}
		begun()
		for _, event := range resp.Events {
			notify(event.Kv.Value)
		}
	}
	return ctx.Err()
}

// watchedLoad is puts at a fixed rate, each of a new key, of which every nth has watchedPrefix.
type watchedLoad struct {
	perSecond, every int
	duration         time.Duration
	watches          int
	// told is called for each change that a watch gets, with the time since its put began. May be nil.
	told func(delay time.Duration)
}

// run opens the watches, makes the puts, and waits until each watch has all its changes. It returns how many cores the replicas
// used together during that, and how long each put took.
func (l watchedLoad) run(ctx context.Context, s watchable) (cores float64, puts []time.Duration, _ error) {
	ctx, fail := context.WithCancelCause(ctx)
	var watches sync.WaitGroup
	defer watches.Wait()
	defer fail(nil)
	var begun, delivered atomic.Int64
	epoch := time.Now()
	notify := func(value []byte) {
		// A watch from now may begin with the last changes of an earlier load.
		if at := int64(binary.BigEndian.Uint64(value)); at >= epoch.UnixNano() {
			if l.told != nil {
				l.told(time.Since(time.Unix(0, at)))
			}
			delivered.Add(1)
		}
	}
	for range l.watches {
		watches.Go(func() { fail(s.watch(ctx, sync.OnceFunc(func() { begun.Add(1) }), notify)) })
	}
	if err := reaches(ctx, &begun, l.watches, "watches have begun"); err != nil {
		return 0, nil, err
	}
	puts = make([]time.Duration, int(l.duration.Seconds()*float64(l.perSecond)))
	began := time.Now()
	cpu, err := cpuDuring(slices.DeleteFunc(slices.Clone(s.servers()), func(s server) bool { return !s.replica }), func() error {
		l.put(ctx, s.stores()[0], puts, fail)
		return cmp.Or(reaches(ctx, &delivered, l.watches*((len(puts)+l.every-1)/l.every), "changes have arrived"), context.Cause(ctx))
	})
	return cpu.Seconds() / time.Since(began).Seconds(), puts, err
}

// put begins each put when it is due, however long the others take, and notes its duration.
func (l watchedLoad) put(ctx context.Context, store ycsb.Store, took []time.Duration, fail func(error)) {
	var puts sync.WaitGroup
	defer puts.Wait()
	began := time.Now()
	for i := 0; i < len(took) && ctx.Err() == nil; i++ {
		time.Sleep(time.Until(began.Add(time.Duration(i) * time.Second / time.Duration(l.perSecond))))
		puts.Go(func() {
			key, value, at := ycsb.Key(int64(i)), make([]byte, watchedValueBytes), time.Now()
			if i%l.every == 0 {
				key = append([]byte(watchedPrefix), key...)
			}
			binary.BigEndian.PutUint64(value, uint64(at.UnixNano()))
			ctx, cancel := context.WithTimeout(ctx, deliveryPatience)
			defer cancel()
			if err := store.Write(ctx, key, value); err != nil {
				fail(fmt.Errorf("put: %w", err))
			}
			took[i] = time.Since(at)
		})
	}
}

// reaches waits until a count is at least want.
func reaches(ctx context.Context, count *atomic.Int64, want int, what string) error {
	for end := time.Now().Add(deliveryPatience); count.Load() < int64(want); {
		if time.Now().After(end) {
			return fmt.Errorf("only %d of %d %s after %s", count.Load(), want, what, deliveryPatience)
		}
		if rest(ctx, 10*time.Millisecond) != nil {
			return context.Cause(ctx)
		}
	}
	return nil
}

// manyWatches compares what a node uses with many watches of one prefix and with ten.
func (b *feedBench) manyWatches(ctx context.Context, k *kvasir) error {
	const perSecond = 1000
	if err := k.command(ctx, "namespace", "set", "default", "--feed", "1h"); err != nil {
		return err
	}
	t := &table{rows: [][]string{{"puts of the prefix a second", "no watch", "10 watches", number(float64(b.watches)) + " watches", "ratio to 10"}}}
	for _, every := range []int{100, 10} {
		row, used := []string{fmt.Sprint(perSecond / every)}, []float64{}
		for _, watches := range []int{0, 10, b.watches} {
			cores, _, err := watchedLoad{perSecond: perSecond, every: every, duration: b.duration, watches: watches}.run(ctx, k)
			if err = errors.Join(err, rest(ctx, time.Second)); err != nil {
				return err
			}
			row, used = append(row, fmt.Sprintf("%.1f%%", 100*cores/replicas)), append(used, cores)
		}
		t.rows = append(t.rows, append(row, fmt.Sprintf("%.2f", used[2]/used[1])))
	}
	printTable(t, "Share of a core that a node uses, the mean of three, at %d puts a second; all watches have the same prefix, and each has a connection of its own", perSecond)
	return nil
}

// latencies measures how long a change takes to a watcher, in Kvasir and in etcd.
func (b *feedBench) latencies(ctx context.Context) error {
	t := &table{rows: [][]string{{"system", "puts a second", "to the watcher: median, ms", "p99, ms", "acknowledged: median, ms", "p99, ms"}}}
	quantiles := func(all []time.Duration) []string {
		slices.Sort(all)
		return []string{milliseconds(float64(all[len(all)/2].Microseconds())), milliseconds(float64(all[len(all)*99/100].Microseconds()))}
	}
	for _, kind := range []kind{kvasirKind, etcdKind} {
		err := b.on(ctx, kind, func(s system) error {
			if k, ok := s.(*kvasir); ok {
				if err := k.command(ctx, "namespace", "set", "default", "--feed", "1h"); err != nil {
					return err
				}
			}
			for _, perSecond := range []int{100, 1000} {
				var delays []time.Duration
				load := watchedLoad{perSecond: perSecond, every: 1, duration: 2 * b.duration, watches: 1, told: func(d time.Duration) { delays = append(delays, d) }}
				_, puts, err := load.run(ctx, s.(watchable))
				if err != nil {
					return fmt.Errorf("%s: %w", kind.name, err)
				}
				t.rows = append(t.rows, slices.Concat([]string{kind.name, fmt.Sprint(perSecond)}, quantiles(delays), quantiles(puts)))
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	printTable(t, "Time from the beginning of a put of %d bytes until one watcher has it, and until it is acknowledged; %s of each load", watchedValueBytes, 2*b.duration)
	return nil
}
