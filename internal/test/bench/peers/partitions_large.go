package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
)

const (
	smallRows = 1000
	// choreRate is the writes per second while the large partition is repaired and moved.
	choreRate = 500
)

// committing is a store that loads its records in transactions, of which a round takes more than of single writes.
type committing struct {
	ycsb.Store
	client *client.Client
}

func (s committing) Load(ctx context.Context, keys, values [][]byte) error {
	ops := make([]client.Operation, len(keys))
	for i := range ops {
		ops[i] = client.Operation{Key: keys[i], Value: values[i]}
	}
	for some := range slices.Chunk(ops, 100) {
		if _, err := s.client.Commit(ctx, some, client.Namespace("large")); err != nil {
			return err
		}
	}
	return nil
}

// large compares writes to a large partition and a small one. Then a replica misses writes and is repaired, and another one is moved.
func (b *partitionBench) large(ctx context.Context) error {
	k := b.kvasir
	small, err1 := b.filled(ctx, k, "small", smallRows, smallValue, onePartition...)
	large, err2 := b.filled(ctx, k, "large", smallRows, smallValue, append([]string{"--hints=off"}, onePartition...)...)
	began := time.Now()
	if err := errors.Join(err1, err2, fill(ctx, committing{large, k.client}, b.rows, smallValue)); err != nil {
		return err
	}
	b.chores.add("load, at full speed", number(time.Since(began).Seconds()), number(float64(b.rows)), "0", "")
	if err := k.repair(ctx); err != nil { // meanwhile compactions catch up
		return err
	}
	c, err := b.inTurns(ctx, k.nodes(), b.puts(large, 1, b.rows), b.puts(small, 1, smallRows), b.puts(large, manyThreads, b.rows), b.puts(small, manyThreads, smallRows))
	if err != nil {
		return err
	}
	name, beside := "put among "+number(float64(b.rows))+" rows, ", "among "+number(smallRows)
	b.figure(name+"one caller, µs", 1e6/c[0].perSecond, beside, 1e6/c[1].perSecond)
	b.figure(name+"64 callers, µs of CPU", c[2].cpuMicros, beside, c[3].cpuMicros)
	var count atomic.Int64
	counting := writing{large, func(ctx context.Context, key, value []byte) error {
		_, err := k.client.Commit(context.WithoutCancel(ctx), []client.Operation{{Key: key, Value: value}, {Key: []byte("count"), Increment: true, By: 1}}, client.Namespace("large"))
		if err == nil {
			count.Add(1)
		}
		return err
	}}
	err = b.whileWritten(ctx, counting, "a replica misses 10 s, and is repaired", func(ctx context.Context) error {
		return errors.Join(k.kvctl(ctx, "kill", "node3"), rest(ctx, 10*time.Second), k.kvctl(ctx, "start", "node3"), k.readProcesses(), k.repair(ctx))
	})
	if err != nil {
		return err
	}
	err = b.whileWritten(ctx, counting, "a replica moves to a new node", func(ctx context.Context) error {
		spare, err := k.add(ctx, "z2")
		return errors.Join(err, k.command(ctx, "node", "replace", "node2", spare, "--yes", "--wait"))
	})
	return errors.Join(err, k.kvctl(ctx, "kill", "node1"), b.verifyLarge(ctx, count.Load()), k.kvctl(ctx, "start", "node1"), k.readProcesses())
}

func (b *partitionBench) whileWritten(ctx context.Context, s ycsb.Store, name string, task func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, time.Hour)
	defer cancel()
	var res ycsb.Result
	err := beside(ctx, task, func(ctx context.Context) (err error) {
		res, err = ycsb.Run(ctx, ycsb.Config{
			Stores: []ycsb.Store{s}, Duration: time.Hour, Target: choreRate, Workload: ycsb.Mix(0, ycsb.Uniform), Records: b.rows, ValueBytes: smallValue, Timeout: opTimeout,
		}, nil)
		return err
	})
	b.chores.add(name, number(res.Elapsed.Seconds()), number(float64(res.Operations)), fmt.Sprint(res.Errors), milliseconds(float64(res.Kinds[ycsb.Update].P99)))
	return err
}

// verifyLarge checks that the repaired replica and the moved one have all rows, and each write once.
func (b *partitionBench) verifyLarge(ctx context.Context, writes int64) error {
	rows, count := 0, ""
	for rec, err := range b.kvasir.client.Scan(ctx, client.Range{}, client.Namespace("large")) {
		if err != nil {
			return err
		}
		if rows++; string(rec.Key) == "count" {
			rows, count = rows-1, string(rec.Value)
		}
	}
	if rows != b.rows || count != fmt.Sprint(writes) {
		return fmt.Errorf("the partition has %d rows and has counted %s writes: want %d and %d", rows, count, b.rows, writes)
	}
	return nil
}
